/** Keyboard shortcuts that work anywhere in the chat. `help.js` lists them for the user. */

import { commands } from "../conversation/commands.js";
import { draftOf } from "../conversation/draft.js";
import { focusComposer } from "../conversation/focus.js";
import { jumpToLatest } from "../conversation/messages.js";
import { markAllRead } from "../conversation/reading.js";
import { openSearch } from "../conversation/search.js";
import { showNextUnreadMessage } from "../conversation/unread-bar.js";
import { openHelp } from "../lazy.js";
import { unreadIn } from "../state/conversations.js";
import {
  currentConversation,
  currentScreen,
  currentThread,
  isConversationVisible,
  showConversation,
  showThreads,
  sideThread,
} from "../state/navigation.js";
import { openDialogs } from "../ui/dialog.js";
import { isComposing } from "../ui/text-field.js";
import { leavePartitionView } from "./partition.js";
import {
  listedDirectConversations,
  listedRooms,
  unreadConversations,
  unreadThreads,
} from "./sections.js";
import { leaveThread } from "./threads.js";

/** @type {Record<string, () => void>} */
const ALT_ACTIONS = {
  a: showNextUnread,
  t: showThreads,
  u: showUnreadHere,
  ArrowUp: () => step(-1),
  ArrowDown: () => step(1),
};

/** @param {KeyboardEvent} event */
export function handleShortcut(event) {
  if (event.defaultPrevented || isComposing(event) || openDialogs.value.length > 0) return;
  const isInField = event.target instanceof Element && event.target.matches("input, textarea");
  const action = actionFor(event, isInField);
  if (action) {
    event.preventDefault();
    action();
  } else if (!isInField && isPrintable(event)) {
    focusComposer(); // The browser then types the character there.
  }
}

/**
 * @param {KeyboardEvent} event
 * @param {boolean} isInField
 */
function actionFor({ key, ctrlKey, metaKey, altKey, shiftKey }, isInField) {
  if (ctrlKey || metaKey) return key === "k" && !altKey ? openSearch : undefined;
  // On a Mac, Option and A type "å". That is left alone, because `key` is then not "a".
  if (altKey && shiftKey && key === "ArrowDown") return showNextUnread;
  if (altKey) return ALT_ACTIONS[key];
  if (shiftKey && key === "Escape") return markAllRead;
  if (key === "?" && !isInField) return () => openHelp(commands.value);
  return key === "Escape" ? cancel : undefined;
}

/** @param {KeyboardEvent} event */
function isPrintable({ key, ctrlKey, metaKey }) {
  return key.length === 1 && key !== " " && !ctrlKey && !metaKey;
}

/** Go to the next unread conversation, and once all of them are read, to the next thread. */
function showNextUnread() {
  const shown = isConversationVisible.value ? currentConversation.value : undefined;
  const thread = currentThread.value;
  const next = unreadConversations.value.find(({ id }) => id !== shown?.id || thread);
  const nextThread = unreadThreads.value[0];
  if (next) showConversation(next.id);
  else if (unreadIn(shown, thread) || !nextThread) showUnreadHere();
  else showConversation(nextThread.conversationId, nextThread.thread);
}

function showUnreadHere() {
  const conversation = currentConversation.value;
  const thread = currentThread.value;
  if (conversation && unreadIn(conversation, thread) && isConversationVisible.value)
    showNextUnreadMessage(conversation.id, thread);
}

/** @param {number} offset */
function step(offset) {
  const listed = [...listedRooms.value, ...listedDirectConversations.value];
  const index = listed.findIndex(({ id }) => id === currentConversation.value?.id);
  const next = listed.at((index + offset) % listed.length);
  if (next) showConversation(next.id);
}

/** Leave whatever the user is in the middle of. This never discards text. */
function cancel() {
  const id = currentConversation.value?.id;
  if (!id) return;
  const thread = currentThread.value;
  const shownThread = thread ?? sideThread.value;
  const draft = draftOf(id, thread);
  if (currentScreen.value === "partition") leavePartitionView();
  else if (draft.editing.value) draft.setEditing(null);
  else if (draft.replyingTo.value) draft.setReplyingTo(null);
  else if (draft.notice.value) draft.notice.value = null;
  else if (shownThread && isConversationVisible.value) leaveThread(id, shownThread);
  else jumpToLatest(id, thread);
  focusComposer();
}
