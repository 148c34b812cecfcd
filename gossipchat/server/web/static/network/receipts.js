/** Match the node's receipts to messages. The node does all of the counting. */

import { follow, onConnect, request } from "../api/client.js";
import { LiveMap } from "../state/live-map.js";
import { useEffect } from "../vendor/preact.js";
import { connectedCount, devices } from "./state.js";

/** @import { Message, ReceiptInfo } from "../api/schema.js" */

/** This exceeds the number of messages on the screen, which would otherwise be asked about again. */
const MAX_RECEIPTS = 1000;

/**
 * Delays between requests for an incomplete receipt. The last delay repeats. The first one lets
 * the `receipts` stream report a new message, and the second lets a device catch up.
 */
const POLL_DELAYS_MS = [250, 1500, 4000, 10_000];

/** @type {LiveMap<ReceiptInfo>} */
const receipts = new LiveMap();

/** @type {Set<Message>} */
const unasked = new Set();
let isAsking = false;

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
 * Return the best known receipt for a message. A device that has a message also has the earlier
 * ones in the same feed, so the receipts of later messages count too.
 *
 * @param {Message} message
 */
export function receiptOf(message) {
  const feed = feedOf(message);
  const sequence = sequenceOf(message);
  let best = receipts.get(message.id);
  for (const receipt of receipts.values()) {
    if (best?.is_complete) break;
    const isLater = receipt.id.startsWith(feed) && sequenceOf(receipt) > sequence;
    if (!isLater || receipt.conversation !== message.conversation) continue;
    if (!best || receipt.is_complete || receipt.have.length > best.have.length) best = receipt;
  }
  return best;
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
        if (receipt?.is_complete) return;
        schedule(attempt + 1);
        if (document.hidden && receipt) return;
        request("receipt", { target: message.id }).then(addReceipt, () => {});
      }, delay);
    };

    schedule(0);
    return () => clearTimeout(timer);
  }, [message?.id, deviceCounts]);
}

/**
 * Ask once about a message that is followed by an undelivered one. After a reload, nothing else
 * says how far back the undelivered messages go.
 *
 * @param {Message | null} message
 */
export function useEarlierReceipt(message) {
  useEffect(() => {
    if (!message) return undefined;
    unasked.add(message);
    if (!isAsking) askInTurn();
    return () => unasked.delete(message);
  }, [message?.id]);
}

/** Ask about the newest message first, because its receipt may settle all of the others. */
async function askInTurn() {
  isAsking = true;
  await Promise.resolve(); // The other messages on the screen join the queue.
  while (unasked.size > 0) {
    const message = [...unasked].reduce((a, b) => (sequenceOf(a) > sequenceOf(b) ? a : b));
    unasked.delete(message);
    if (hasOwnReceipt(message) || !isUnderway(receiptOf(message))) continue;
    await request("receipt", { target: message.id }).then(addReceipt, () => {});
  }
  isAsking = false;
}

/**
 * Return whether a message is known to be waiting for someone.
 *
 * @param {ReceiptInfo | undefined} receipt
 */
export function isUnderway(receipt) {
  return (
    receipt !== undefined && !receipt.is_complete && receipt.state !== "saved" && receipt.is_certain
  );
}

/** @param {{id: string}} entry */
function sequenceOf({ id }) {
  return Number(id.slice(id.lastIndexOf("/") + 1));
}

/** @param {ReceiptInfo} receipt */
function addReceipt(receipt) {
  receipts.set(receipt.id, receipt);
  if (receipts.size > MAX_RECEIPTS) receipts.delete(receipts.values()[0].id);
}

onConnect(() => follow("receipts", {}, addReceipt));
