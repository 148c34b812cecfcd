/** Tell the node about input, and what was shown or dismissed. The node decides what is read. */

import { connectionState, request } from "../api/client.js";
import { conversations } from "../state/conversations.js";
import { currentConversation, isConversationVisible, isWindowActive } from "../state/navigation.js";
import { openDialogs } from "../ui/dialog.js";
import { showBackgroundError, showError, showToast } from "../ui/toast.js";
import { signal, useLayoutEffect, useMemo, useRef } from "../vendor/preact.js";
import { describeLastInput, onInput } from "./input.js";
import { SeenTracker } from "./seen.js";

/** @import { ConversationInfo, Message, ReadResult } from "../api/schema.js" */

/** The node accepts this many messages in one report. */
const MAX_SEEN = 200;

/** The time between two reports of continued input in the same conversation. */
const INPUT_REPORT_INTERVAL_MS = 2000;

/** Whether the node has left messages on the screen unread until the next input. */
export const awaitsInput = signal(true);

/** Whether it has done so because nobody may be watching. */
export const isIdle = signal(true);

let lastInputReport = { room: "", at: 0 };

/** The messages that were marked as unread here. They stay so although they are in view. */
export const markedIds = signal(/** @type {string[]} */ ([]));

/** Counts the changes that the node has confirmed. */
export const readRevision = signal(0);

/** @type {Promise<unknown>} */
let changes = Promise.resolve();

/** @type {Map<SeenTracker, (ids: string[]) => Message[]>} Each list, and how to find its messages. */
const trackers = new Map();

/** Resolve once the node knows everything that has been reported. */
export const whenReported = () => changes;

/** Report what is in view now, before the user leaves it. */
export function flushSeen() {
  for (const tracker of trackers.keys()) tracker.flush();
  return changes;
}

/**
 * Report the messages in a scrolling list as they are seen.
 *
 * @param {{current: HTMLElement | null}} listRef
 * @param {object} options
 * @param {boolean} options.isVisible Whether the layout shows the list.
 * @param {(id: string) => Message | undefined} options.find
 * @param {(id: string | null) => void} [options.onFirst] See `SeenTracker`.
 * @returns {{isLooking: boolean, handleScroll: () => void}}
 */
export function useSeenMessages(listRef, options) {
  const latest = useRef(options);
  latest.current = options;
  /** @param {string[]} ids */
  const findAll = (ids) => ids.flatMap((id) => latest.current.find(id) ?? []);
  const tracker = useMemo(
    () =>
      new SeenTracker(
        (ids) => reportSeen(findAll(ids), describeLastInput()),
        (id) => latest.current.onFirst?.(id),
      ),
    [],
  );
  const isLooking = options.isVisible && isWindowActive.value && openDialogs.value.length === 0;
  const isConnected = connectionState.value === "open";

  useLayoutEffect(() => {
    const list = /** @type {HTMLElement} */ (listRef.current);
    tracker.element = list;
    trackers.set(tracker, findAll);
    const observer = new ResizeObserver(() => tracker.update());
    for (const element of [list, ...list.children]) observer.observe(element);
    return () => {
      observer.disconnect();
      tracker.stop();
      trackers.delete(tracker);
      // Closing a thread leaves the marks in the timeline beside it alone.
      markedIds.value = markedIds.value.filter(
        (id) => trackers.size > 0 && !latest.current.find(id),
      );
    };
  }, [tracker]);

  useLayoutEffect(() => {
    tracker.setLooking(isLooking && isConnected);
    tracker.update();
  });

  return { isLooking, handleScroll: () => tracker.update() };
}

/** @param {Message} message */
export function markUnread({ id }) {
  markedIds.value = [...markedIds.value, id];
  change(() => request("mark_unread", { target: id }), showError);
}

/**
 * @param {ConversationInfo} conversation
 * @param {string | null} [thread] The thread to dismiss instead of the timeline.
 */
export function markRead({ id, newest }, thread = null) {
  markedIds.value = [];
  change(() => request("read", { room: id, thread, n: newest }), showError);
}

export function markAllRead() {
  markedIds.value = [];
  const confirm = () => showToast("Marked all conversations as read.");
  change(() => request("read_all").then(confirm), showError);
}

onInput(() => {
  awaitsInput.value = false;
  isIdle.value = false;
  for (const [tracker, findAll] of trackers) reportSeen(findAll(tracker.takeRecent()));
  // The input may be about to open another conversation.
  setTimeout(reportInput);
});

isWindowActive.subscribe((isActive) => {
  const room = currentConversation.peek()?.id;
  if (isActive || !room || connectionState.peek() !== "open") return;
  const report = () => request("read", { room, is_hidden: true });
  // If this fails, a notification comes late, and nobody is there to see an error message.
  changes = changes.then(report).catch(() => {});
});

/** Tell the node in which conversation the user is active, so that its notifications wait. */
function reportInput() {
  const room = currentConversation.peek()?.id;
  const isLooking = [...trackers.keys()].some((tracker) => tracker.isLooking);
  if (!room || !isLooking || !isConversationVisible.peek()) return;
  const at = performance.now();
  if (room === lastInputReport.room && at - lastInputReport.at < INPUT_REPORT_INTERVAL_MS) return;
  lastInputReport = { room, at };
  // If this fails, a notification comes early, which is not worth an error message.
  request("read", { room }).catch(() => {});
}

/**
 * @param {Message[]} messages
 * @param {{idle_ms?: number, newest_at_input?: number}} [lastInput] The default is now.
 */
function reportSeen(messages, lastInput = {}) {
  /** @type {Map<string, number[]>} */
  const byRoom = new Map();
  for (const { id, n, conversation, thread } of messages) {
    const isKnownRead = !thread && n <= (conversations.get(conversation)?.read ?? 0);
    if (!isKnownRead && !markedIds.peek().includes(id))
      byRoom.set(conversation, [...(byRoom.get(conversation) ?? []), n]);
  }
  for (const [room, numbers] of byRoom) {
    while (numbers.length > 0) {
      const seen = numbers.splice(0, MAX_SEEN);
      const report = () => request("read", { room, seen, ...lastInput }).then(handleReadResult);
      change(report, showBackgroundError);
    }
  }
}

/** @param {ReadResult} result */
function handleReadResult(result) {
  if (result.awaits_input) awaitsInput.value = true;
  if (result.is_idle) isIdle.value = true;
}

/**
 * Send changes one at a time, so that a report cannot undo a later "Mark as unread".
 *
 * @param {() => Promise<unknown>} send
 * @param {(error: unknown) => void} onError
 */
function change(send, onError) {
  changes = changes.then(send).then(() => readRevision.value++, onError);
}
