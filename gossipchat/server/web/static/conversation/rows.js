/** Group a conversation's messages by sender, and insert the dividers between them. */

/** @import { Message, OutageMoment } from "../api/schema.js" */

/**
 * @typedef {{type: "day", key: string, time: string}} DayRow
 * @typedef {{type: "unread", key: string}} UnreadRow
 * @typedef {{type: "message", key: string, message: Message, isGrouped: boolean}} MessageRow
 * @typedef {{type: "outage", key: string, moment: OutageMoment}} OutageRow
 * @typedef {DayRow | UnreadRow | OutageRow | MessageRow} Row
 */

/** Consecutive messages from one person share a header if they are this close in time. */
const GROUP_INTERVAL_MS = 5 * 60 * 1000;

/** The error up to which the node shows a sender's time as it is. */
const MAX_CLOCK_ERROR_MS = 5 * 60 * 1000;

/** The time after a return of contact in which the delayed messages arrive. */
const BACKLOG_MS = 30 * 1000;

/**
 * @param {Message[]} messages
 * @param {string | null} firstNewId The message that the "New" divider precedes, if any.
 * @param {OutageMoment[]} moments The losses and returns of contact, oldest first.
 * @returns {Row[]}
 */
export function buildRows(messages, firstNewId, moments = []) {
  /** @type {Row[]} */
  const rows = [];
  let previousDay = "";
  const waiting = moments.map((moment) => ({ moment, place: countAbove(moment, messages) }));

  /** @type {(time: string, key: string) => void} */
  function addDay(time, key) {
    // Times come from the senders' clocks, so the same day can occur more than once.
    const day = new Date(time).toDateString();
    if (day !== previousDay) rows.push({ type: "day", key: `day ${key}`, time });
    previousDay = day;
  }

  function addNextMoment() {
    const [{ moment }] = waiting.splice(0, 1);
    const key = `${moment.time} ${moment.text}`;
    addDay(moment.time, key);
    rows.push({ type: "outage", key, moment });
  }

  for (const [index, message] of messages.entries()) {
    while (waiting.length > 0 && waiting[0].place <= index) addNextMoment();
    addDay(message.time, message.id);
    if (message.id === firstNewId) rows.push({ type: "unread", key: "unread" });

    const above = rows.at(-1);
    const isGrouped = above?.type === "message" && continuesGroup(above.message, message);
    rows.push({ type: "message", key: message.id, message, isGrouped });
  }
  while (waiting.length > 0) addNextMoment();
  return rows;
}

/**
 * Return how many messages precede a moment. This goes by arrivals, so that a sender's wrong clock
 * moves no message into or out of an outage. The terminal does the same in `client/moments.py`.
 *
 * @param {OutageMoment} moment
 * @param {Message[]} messages
 */
function countAbove(moment, messages) {
  let count = messages.findLastIndex(({ arrived }) => arrived < moment.time) + 1;
  while (count < messages.length && wasWrittenBefore(messages[count], moment)) count++;
  return count;
}

/**
 * @param {Message} message A message that arrived after the moment.
 * @param {OutageMoment} moment
 */
function wasWrittenBefore(message, moment) {
  const time = Date.parse(moment.time);
  const isBacklog = Date.parse(message.arrived) <= time + BACKLOG_MS;
  if (!message.is_delayed) {
    const isOld = Date.parse(message.time) < time - MAX_CLOCK_ERROR_MS;
    return isOld && (isBacklog || !moment.is_restored);
  }
  if (moment.time === moment.since) return false;
  return (moment.is_restored && isBacklog) || message.time < moment.time;
}

/**
 * Return whether a message can be shown without a header of its own.
 *
 * @param {Message} previous
 * @param {Pick<Message, "sender" | "time" | "summary" | "reply_to" | "thread" | "is_alert">} message
 */
export function continuesGroup(previous, message) {
  const hasQuote = message.reply_to && message.reply_to !== message.thread;
  if (previous.sender !== message.sender || previous.summary || message.summary) return false;
  // The time of each alert matters, and two of them must not look like one.
  if (hasQuote || message.is_alert || previous.thread !== message.thread) return false;
  return Math.abs(Date.parse(message.time) - Date.parse(previous.time)) < GROUP_INTERVAL_MS;
}
