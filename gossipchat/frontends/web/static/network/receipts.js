/** Track which devices have stored a message. */

import { follow, onConnect, request } from "../api/client.js";
import { conversations, privateRooms } from "../state/conversations.js";
import { LiveMap } from "../state/live-map.js";
import { people } from "../state/people.js";
import { isTeam } from "../state/team.js";
import { useEffect } from "../vendor/preact.js";
import { connectedCount, devices } from "./state.js";

/** @import { Message, ReceiptInfo } from "../api/schema.js" */

const MAX_RECEIPTS = 200;

/**
 * Delays between requests for an incomplete receipt. The last delay repeats. The first one lets
 * the `receipts` stream report a new message, and the second lets a device catch up.
 */
const POLL_DELAYS_MS = [250, 1500, 4000, 10_000];

/** @type {LiveMap<ReceiptInfo>} */
const receipts = new LiveMap();

/** @param {Message} message */
export const isDirect = ({ conversation }) => conversation.startsWith("@");

/**
 * Return whether a direct message's recipient has no computer, so that only a server confirms it.
 *
 * @param {Message} message
 */
export function hasOnlyPhone({ conversation }) {
  const recipient = people.values().find((person) => person.conversation === conversation);
  const owned = recipient?.devices ?? [];
  return owned.length > 0 && owned.every(({ host }) => host);
}

/**
 * @param {ReceiptInfo} receipt
 * @param {Message} message
 */
export function isComplete({ have, of, members, delivered_in }, message) {
  if (isDirect(message)) return delivered_in.includes(message.conversation);
  return members > 1 && have.length >= of;
}

/**
 * Return the prefix that a message's ID shares with the others in its feed.
 *
 * @param {Message} message
 */
export function feedOf({ id }) {
  return id.slice(0, id.lastIndexOf("/") + 1);
}

/** @param {Message} message */
export function hasOwnReceipt(message) {
  return receipts.get(message.id) !== undefined;
}

/**
 * Return the devices that a message's receipt counts.
 *
 * @param {Message} message
 */
export function recipientsOf(message) {
  const room = privateRooms.get(message.conversation);
  if (!room) return devices.value;
  const readers = room.members.flatMap(({ id }) => people.get(id)?.devices ?? []);
  const ids = new Set(readers.map(({ id, host }) => host ?? id));
  return devices.value.filter(({ key, isLocal }) => isLocal || ids.has(key));
}

/**
 * Return the best known receipt for a message. A device that has a message also has the earlier
 * ones in the same feed, so the receipts of later messages count too.
 *
 * @param {Message} message
 */
export function receiptOf(message) {
  const { id, conversation } = message;
  const isPrivate = conversations.get(conversation)?.kind === "private";
  const feed = feedOf(message);
  const sequence = Number(id.slice(feed.length));
  let best = receipts.get(id);
  for (const receipt of receipts.values()) {
    if (best && isDirect(message) && isComplete(best, message)) break;
    const isLater = receipt.id.startsWith(feed) && Number(receipt.id.slice(feed.length)) > sequence;
    const countsSameDevices = receipt.room === (isPrivate ? conversation : null);
    if (!isLater || !countsSameDevices) continue;
    if (!best || receipt.have.length > best.have.length || isComplete(receipt, message))
      best = receipt;
  }
  if (!best || !isTeam.value || best.members > best.of) return best;
  // The node counts only its current members. A teammate who has quit the app is not one of
  // them, but the message is not delivered until they have it too.
  const total = Math.max(best.of, recipientsOf(message).length);
  return { ...best, of: total, members: total };
}

/**
 * Keep a message's receipt current for as long as the calling component is shown.
 *
 * @param {Message | null} message
 */
export function useReceiptPolling(message) {
  const deviceCounts = message && `${connectedCount.value}/${devices.value.length}`;

  useEffect(() => {
    if (!message) return undefined;
    let timer = 0;

    /** @param {number} attempt */
    const schedule = (attempt) => {
      const delay = POLL_DELAYS_MS[attempt] ?? POLL_DELAYS_MS.at(-1);
      timer = setTimeout(() => {
        const receipt = receiptOf(message);
        if (receipt && isComplete(receipt, message)) return;
        schedule(attempt + 1);
        if (document.hidden && receipt) return;
        request("receipt", { target: message.id }).then(addReceipt, () => {});
      }, delay);
    };

    schedule(0);
    return () => clearTimeout(timer);
  }, [message?.id, deviceCounts]);
}

/** @param {ReceiptInfo} receipt */
function addReceipt(receipt) {
  // A device that has gone offline cannot answer a new query, but it still has the message.
  const previous = receipts.get(receipt.id);
  const isOutdated = previous?.of === receipt.of && previous.have.length > receipt.have.length;
  const delivered = new Set([...(previous?.delivered_in ?? []), ...receipt.delivered_in]);
  receipts.set(receipt.id, { ...(isOutdated ? previous : receipt), delivered_in: [...delivered] });
  if (receipts.size > MAX_RECEIPTS) receipts.delete(receipts.values()[0].id);
}

onConnect(() => follow("receipts", {}, addReceipt));
