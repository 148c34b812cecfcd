/** The bar that counts the unread messages above the window, and steps through them. */

import { connectionState, request } from "../api/client.js";
import { unreadIn } from "../state/conversations.js";
import { IconButton } from "../ui/button.js";
import { formatCount } from "../ui/format.js";
import { Icon } from "../ui/icons.js";
import { showBackgroundError } from "../ui/toast.js";
import { html, signal, useEffect, useLayoutEffect } from "../vendor/preact.js";
import { focusComposer } from "./focus.js";
import { jumpToUnread } from "./messages.js";
import { flushSeen, markedIds, markRead, readRevision, whenReported } from "./reading.js";

/** @import { ConversationInfo } from "../api/schema.js" */

const NONE = { count: 0, delayed: 0 };

/** The node stops counting just above this number. */
const MAX_COUNT = 99;

/** How far the user has got in one list of messages. */
class Progress {
  /** The sort key of the first message in view. It is "" at first, and null after the last. */
  firstKeyInView = signal(/** @type {string | null} */ (""));
  /** What the bar shows. */
  skipped = signal(NONE);
  /**
   * Where the user was when they began to step through delayed messages. The bar goes on counting up
   * to there, although the remaining ones are then below the window.
   */
  steppingFrom = signal("");
}

const timelineProgress = new Progress();
const threadProgress = new Progress();

/** @param {string | null} thread */
export const progressIn = (thread) => (thread ? threadProgress : timelineProgress);

/**
 * @param {string} conversationId
 * @param {string | null} thread
 */
export async function showNextUnreadMessage(conversationId, thread) {
  const { firstKeyInView, skipped, steppingFrom } = progressIn(thread);
  const { count, delayed } = skipped.value;
  if (count > 0 && delayed === count) steppingFrom.value ||= firstKeyInView.value ?? "";
  await flushSeen();
  markedIds.value = [];
  await jumpToUnread(conversationId, thread);
}

/** @param {{conversation: ConversationInfo, thread: string | null}} props */
export function UnreadBar({ conversation, thread }) {
  useSkippedCount(conversation, thread);
  const { skipped, steppingFrom } = progressIn(thread);
  const { count, delayed } = skipped.value;
  if (count === 0) return null;

  const kind = delayed === count ? "delayed" : "unread";
  const counted =
    count > MAX_COUNT ? `${MAX_COUNT}+ ${kind} messages` : formatCount(count, `${kind} message`);
  const isStepping = steppingFrom.value !== "";

  function dismiss() {
    markRead(conversation, thread);
    focusComposer();
  }

  return html`<div class="banner unread-bar">
    <${Icon} name="arrowDown" class=${isStepping ? "" : "upward"} />
    <span class="grow" role="status"><b>${counted}</b> ${isStepping ? "left" : "above"}</span>
    <button
      type="button"
      class="button"
      aria-label="Show next ${kind} message"
      aria-keyshortcuts="Alt+U"
      onClick=${() => showNextUnreadMessage(conversation.id, thread)}
    >${isStepping ? "Next" : "Show"}</button>
    <${IconButton} icon="check" label="Mark as read" onClick=${dismiss} />
  </div>`;
}

/**
 * @param {ConversationInfo} conversation
 * @param {string | null} thread
 */
function useSkippedCount(conversation, thread) {
  const { firstKeyInView, skipped, steppingFrom } = progressIn(thread);
  const { id, newest, read } = conversation;
  const unread = unreadIn(conversation, thread);
  const first = firstKeyInView.value;
  const before = first !== null && first < steppingFrom.value ? steppingFrom.value : first;
  const isConnected = connectionState.value === "open";

  /** @param {{count: number, delayed: number}} counted */
  function show(counted) {
    skipped.value = counted.count > 0 ? counted : NONE;
    if (counted.count === 0) steppingFrom.value = "";
  }

  useLayoutEffect(
    () => () => {
      firstKeyInView.value = "";
      show(NONE);
    },
    [id],
  );

  useEffect(() => {
    if (unread === 0) show(NONE);
    if (unread === 0 || before === "" || !isConnected) return undefined;
    let isCurrent = true;
    whenReported()
      .then(() => (isCurrent ? request("count_unread", { room: id, thread, before }) : NONE))
      .then((counted) => isCurrent && show(counted), showBackgroundError);
    return () => {
      isCurrent = false;
    };
  }, [id, unread, newest, read, before, isConnected, readRevision.value]);
}
