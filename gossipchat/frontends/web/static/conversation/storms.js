/** Find the alert storms in a list of messages. `gossipchat/tui/storms.py` has the same rule. */

/** @import { Message } from "../api/schema.js" */

const MIN_ALERTS = 10;
const MAX_INTERVAL_MS = 60_000;

/**
 * Return the alerts that are folded into one row, which are all but the last of each storm.
 *
 * @param {Message[]} messages
 * @returns {Map<string, Message[]>} For the ID of each folded alert, all alerts in its row.
 */
export function foldStorms(messages) {
  const folded = new Map();
  let start = 0;
  for (const [index, message] of messages.entries()) {
    if (continuesStorm(message, messages[index + 1])) continue;
    if (index + 1 - start >= MIN_ALERTS) {
      const row = messages.slice(start, index);
      for (const { id } of row) folded.set(id, row);
    }
    start = index + 1;
  }
  return folded;
}

/** @type {(previous: Message, next?: Message) => boolean} */
function continuesStorm(previous, next) {
  if (!next || !canFold(previous) || !canFold(next)) return false;
  return Math.abs(Date.parse(next.time) - Date.parse(previous.time)) < MAX_INTERVAL_MS;
}

/**
 * An alert that someone has responded to stays in view.
 *
 * @param {Message} message
 */
const canFold = ({ is_alert, reactions, replies, pinned_by }) =>
  is_alert && !reactions && !replies?.count && !pinned_by;
