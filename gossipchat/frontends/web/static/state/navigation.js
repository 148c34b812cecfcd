/** What is on the screen: the open conversation, the side panel and the phone's tab. */

import { request } from "../api/client.js";
import { computed, signal } from "../vendor/preact.js";
import { conversations } from "./conversations.js";

/** @import { Message } from "../api/schema.js" */

const currentId = signal("");

export const currentConversation = computed(() => conversations.get(currentId.value));

export const isNetworkPanelOpen = signal(false);

/** The message whose delivery the network panel shows. */
export const inspectedMessage = signal(/** @type {Message | null} */ (null));

/** @param {Message | null} [message] The message whose delivery to show. */
export function openNetworkPanel(message = null) {
  inspectedMessage.value = message;
  isNetworkPanelOpen.value = true;
}

export function closeNetworkPanel() {
  inspectedMessage.value = null;
  isNetworkPanelOpen.value = false;
}

/**
 * Open a conversation and add it to the user's list.
 *
 * @param {string} reference A conversation's ID, a room's name or `@NICK`.
 */
export async function openConversation(reference) {
  const conversation = await request("join", { room: reference, accept: false });
  conversations.set(conversation.id, conversation);
  currentId.value = conversation.id;
}
