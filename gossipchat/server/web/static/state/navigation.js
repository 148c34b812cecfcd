/** What is on the screen: the open conversation, the side panel and the phone's screen. */

import { request } from "../api/client.js";
import { showBackgroundError } from "../ui/toast.js";
import { batch, computed, signal } from "../vendor/preact.js";
import {
  conversations,
  conversationWith,
  LOBBY,
  rememberConversation,
  unlisted,
} from "./conversations.js";
import { people } from "./people.js";
import { store } from "./storage.js";

/** @import { Message } from "../api/schema.js" */

/** @typedef {"list" | "conversation" | "mentions" | "threads" | "partition"} Screen */

/**
 * @typedef {object} Place What Back and a reload return to.
 * @property {Screen} screen
 * @property {string | null} conversation
 * @property {string | null} thread
 * @property {boolean} hasPanel Whether the network panel is open.
 */

const phoneQuery = matchMedia("(width <= 720px)");
export const isPhone = signal(phoneQuery.matches);
phoneQuery.addEventListener("change", () => (isPhone.value = phoneQuery.matches));

const wideQuery = matchMedia("(width > 1100px)");
const isWide = signal(wideQuery.matches);
wideQuery.addEventListener("change", () => (isWide.value = wideQuery.matches));

/** Return whether the user types on a touch screen, whatever its size. */
export const isTouchScreen = () => matchMedia("(pointer: coarse)").matches;

/** Whether this tab is visible and has the focus. */
export const isWindowActive = signal(document.hasFocus());
for (const type of ["focus", "blur", "visibilitychange"]) {
  addEventListener(type, () => (isWindowActive.value = document.hasFocus() && !document.hidden));
}

/** Only a phone shows the list by itself. Larger windows show it next to the conversation. */
export const currentScreen = signal(/** @type {Screen} */ ("conversation"));

const currentId = signal("");

/** The thread that keys and files go to, as the ID of its first message, or null for the timeline. */
export const currentThread = signal(/** @type {string | null} */ (null));

/**
 * Identify a conversation's timeline, or one of its threads.
 *
 * @param {string} conversationId
 * @param {string | null} [thread]
 */
export const timelineKey = (conversationId, thread) =>
  thread ? `${conversationId} ${thread}` : conversationId;

export const currentConversation = computed(() => {
  const id = currentId.value;
  if (!id) return undefined;
  const listed = conversations.get(id);
  if (listed) return listed;
  const person = people.values().find(({ conversation }) => conversation === id);
  return person ? conversationWith(person) : unlisted(id, id);
});

export const isNetworkPanelOpen = signal(false);

/** The message whose delivery the network panel shows. */
export const inspectedMessage = signal(/** @type {Message | null} */ (null));

/** Whether the main part of a large window has a conversation, rather than a list of messages. */
export const isConversationSelected = computed(() =>
  ["list", "conversation"].includes(currentScreen.value),
);

export const isConversationVisible = computed(() => {
  if (!isPhone.value) return isConversationSelected.value;
  return currentScreen.value === "conversation" && !isNetworkPanelOpen.value;
});

const openThread = signal(/** @type {string | null} */ (null));

/** The thread beside the timeline. Without space for both, `currentThread` replaces the timeline. */
export const sideThread = computed(() => {
  const hasSpace = isWide.value && !isNetworkPanelOpen.value;
  return hasSpace && isConversationSelected.value ? openThread.value : null;
});

export const currentPlace = computed(() => {
  const screen = currentScreen.value;
  const isInRoom = screen === "conversation";
  return /** @type {Place} */ ({
    screen,
    conversation: isInRoom ? currentId.value : null,
    thread: isInRoom ? (sideThread.value ?? currentThread.value) : null,
    hasPanel: isNetworkPanelOpen.value,
  });
});

/** The `timelineKey` of each list whose end the user sees, unless they skipped something. */
export const readingKeys = signal(/** @type {string[]} */ ([]));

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
 * Show a conversation without joining it. This takes effect immediately, so that the next
 * keystroke cannot go to the previous conversation.
 *
 * @param {string} id
 * @param {string | null} [thread] The thread to open.
 */
export function showConversation(id, thread = null) {
  batch(() => {
    const keepsThread = !thread && sideThread.value && id === currentId.value;
    if (!keepsThread) openThread.value = thread;
    currentId.value = id;
    currentThread.value = thread;
    showScreen("conversation");
  });
  store("conversation", id);
}

/**
 * Show a conversation and add it to the user's list. Only `joins` makes them a member of a room.
 *
 * @param {string} id
 */
export async function openConversation(id, { joins = false } = {}) {
  showConversation(id);
  if (conversations.get(id)?.is_archived) return;
  await request("join", { room: id, accept: joins }).then(
    rememberConversation,
    showBackgroundError,
  );
}

/** @param {Place} place */
export function showPlace({ screen, conversation: id, thread, hasPanel }) {
  batch(() => {
    if (id === null) {
      showScreen(screen);
    } else {
      closeThread();
      // The user may have left a private room since then.
      const isReadable = /^[#@]/.test(id) || conversations.get(id);
      if (isReadable) showConversation(id, thread);
      else showConversation(LOBBY);
    }
    if (hasPanel) openNetworkPanel();
    else closeNetworkPanel();
  });
}

export function closeThread() {
  batch(() => {
    openThread.value = null;
    currentThread.value = null;
  });
}

export const showConversationList = () => showScreen("list");
export const showMentions = () => showScreen("mentions");
export const showThreads = () => showScreen("threads");
export const showPartition = () => showScreen("partition");

/** @param {Screen} screen */
function showScreen(screen) {
  currentScreen.value = screen;
  if (isPhone.value) closeNetworkPanel();
}
