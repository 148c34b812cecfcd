/** Match the node's receipts to messages. The node does all of the counting. */

import { follow, onConnect, request } from "../api/client.js";
import { LiveMap } from "../state/live-map.js";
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
  const sequence = Number(message.id.slice(feed.length));
  let best = receipts.get(message.id);
  for (const receipt of receipts.values()) {
    if (best?.is_complete) break;
    const isLater = receipt.id.startsWith(feed) && Number(receipt.id.slice(feed.length)) > sequence;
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

/** @param {ReceiptInfo} receipt */
function addReceipt(receipt) {
  receipts.set(receipt.id, receipt);
  if (receipts.size > MAX_RECEIPTS) receipts.delete(receipts.values()[0].id);
}

onConnect(() => follow("receipts", {}, addReceipt));
