/** What the owner can do in a browser on the computer that runs the node. */

import { greeting, onConnect, request } from "../api/client.js";
import { computed, signal } from "../vendor/preact.js";
import { load, store } from "./storage.js";

/** @import { AutostartInfo } from "../api/schema.js" */

const NODE_KEY = "node";
const ANSWERED_KEY = "autostart answered";

export const isOwnComputer = computed(() => Boolean(greeting.value?.start_command));

/** The node that stores the messages, in the middle of a sentence. A phone is not that node. */
export const nodeDescription = computed(() =>
  (greeting.value?.description ?? "").replace(/^./, (letter) => letter.toLowerCase()),
);

/** Whether autostart is possible and off, and the user has not decided about it yet. */
export const isAutostartOffered = signal(false);

/**
 * Return what the last connection said about the node, for when it cannot be reached.
 *
 * @returns {{name?: string, startCommand?: string | null}}
 */
export const lastNode = () => load(NODE_KEY) ?? {};

/**
 * @param {boolean} on
 * @returns {Promise<AutostartInfo>}
 */
export async function setAutostart(on) {
  const info = await request("autostart", { on });
  endAutostartOffer();
  return info;
}

export function endAutostartOffer() {
  store(ANSWERED_KEY, true);
  isAutostartOffered.value = false;
}

onConnect(async () => {
  // A server's member name has a suffix that means nothing to the user of a phone.
  const isServer = nodeDescription.value.startsWith("the server ");
  const name = isServer ? nodeDescription.value : greeting.value?.name;
  store(NODE_KEY, { name, startCommand: greeting.value?.start_command });
  if (!isOwnComputer.value || load(ANSWERED_KEY)) return;
  const info = await request("autostart").catch(() => null);
  isAutostartOffered.value = info?.is_available ?? false;
  if (info?.is_on) endAutostartOffer();
});
