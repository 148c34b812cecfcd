/** The stream of new messages, and the timelines that it keeps current. */

import { follow, list } from "../api/client.js";
import { conversations, unreadIn } from "../state/conversations.js";
import {
  currentConversation,
  currentThread,
  showConversation,
  sideThread,
  timelineKey,
} from "../state/navigation.js";
import { onPersonChanged } from "../state/people.js";
import { showBackgroundError } from "../ui/toast.js";
import { effect, signal, untracked } from "../vendor/preact.js";
import { Timeline } from "./timeline.js";

/** @import { Message } from "../api/schema.js" */
/** @import { ScrollAnchor } from "./timeline.js" */

/** Number of recently opened conversations and threads whose messages stay loaded. */
const MAX_TIMELINES = 12;

/** Renames are collected for this long, because each one makes the timeline reload. */
const RELOAD_DELAY_MS = 300;

/**
 * The timelines by `timelineKey`, starting with the least recently used.
 *
 * @type {Map<string, {conversationId: string, timeline: Timeline}>}
 */
const timelines = new Map();

/** @type {Map<string, number>} */
const revisions = new Map();

/** @type {Set<(message: Message) => void>} */
const listeners = new Set();

/**
 * The arrival number of the last message that was received. A new connection resumes
 * from it, so that no message is missed.
 *
 * @type {number | null}
 */
let lastArrival = null;

let isReloadScheduled = false;

/** The key in this tab's storage of the scroll positions that a reload returns to. */
const ANCHORS_KEY = "anchors";

const [pageLoad] = /** @type {PerformanceNavigationTiming[]} */ (
  performance.getEntriesByType("navigation")
);

/** @type {Map<string, ScrollAnchor | null>} */
const anchorsBeforeReload = new Map(
  pageLoad?.type === "navigate" ? [] : JSON.parse(sessionStorage.getItem(ANCHORS_KEY) ?? "[]"),
);

/** A request for the message list to scroll to a message, or to the end if `id` is null. */
export const scrollRequest = signal(
  /** @type {{timeline: Timeline, id: string | null} | null} */ (null),
);

/**
 * The timelines that are about to show a chosen message instead of the first unread one.
 *
 * @type {Set<Timeline>}
 */
const jumping = new Set();

/** Follow new messages on a new connection. No history may be loaded before this. */
export async function followMessages() {
  const [newest] = await list("tail", { last: 1, unordered: true });
  lastArrival ??= newest?.n ?? 0;
  // A database that was replaced numbers its messages from the start again.
  lastArrival = Math.min(lastArrival, newest?.n ?? 0);
  follow("tail", { follow: true, since: lastArrival, unordered: true }, (message) => {
    lastArrival = message.n;
    for (const { conversationId, timeline } of timelines.values())
      if (conversationId === message.conversation) timeline.receive(message);
    for (const listener of listeners) listener(message);
  });
  // People may have been renamed or muted while the connection was down.
  if (timelines.size > 0) reloadTimelines();
}

/** Return the arrival number of the last message that was received. */
export const newestArrival = () => lastArrival ?? 0;

/**
 * Call a function with each item of the `tail` stream.
 *
 * @param {(message: Message) => void} listener
 * @returns {() => void} A function that removes the listener.
 */
export function onMessage(listener) {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

/**
 * @param {string} conversationId
 * @param {string | null} [thread]
 */
export function timelineOf(conversationId, thread = null) {
  const key = timelineKey(conversationId, thread);
  const timeline =
    timelines.get(key)?.timeline ??
    new Timeline(
      (query) => list("history", { ...query, room: conversationId, thread, room_changes: true }),
      isVisible,
      thread,
    );
  timelines.delete(key);
  timelines.set(key, { conversationId, timeline });
  // The room stays on the screen while any number of threads are opened beside it.
  const leastRecent = [...timelines.keys()].find((each) => each !== currentConversation.peek()?.id);
  if (leastRecent && timelines.size > MAX_TIMELINES) timelines.delete(leastRecent);
  return timeline;
}

/**
 * Load a timeline or thread that is being opened, at its first unread message if it has one.
 *
 * @param {string} conversationId
 * @param {string | null} [thread]
 */
export async function openTimeline(conversationId, thread = null) {
  const timeline = timelineOf(conversationId, thread);
  if (jumping.has(timeline) || scrollRequest.peek()?.timeline === timeline) return;
  if (timeline.isLoading && !timeline.isLoaded) return;
  const key = timelineKey(conversationId, thread);
  const anchor = anchorsBeforeReload.get(key);
  anchorsBeforeReload.delete(key);
  // If the message is gone, the list is opened again, and then as usual.
  if (anchor) await timeline.loadAround(anchor.id, anchor).catch(() => timeline.revision.notify());
  else if (unreadIn(conversations.get(conversationId), thread))
    await timeline.loadUnread(() => firstUnread(conversationId, thread));
  else if (!timeline.isLoaded) await timeline.loadLatest();
}

/**
 * @param {string} room
 * @param {string | null} thread
 * @returns {Promise<Message | undefined>}
 */
export async function firstUnread(room, thread) {
  const [first] = await list("unread", { room, thread, limit: 1 });
  return first;
}

/**
 * Show and select the first unread message of a timeline or thread, if it has one.
 *
 * @param {string} conversationId
 * @param {string | null} thread
 */
export async function jumpToUnread(conversationId, thread) {
  const first = await firstUnread(conversationId, thread).catch(showBackgroundError);
  if (first && currentKey() === timelineKey(conversationId, thread))
    await jumpToMessage(conversationId, first.id, thread);
}

/**
 * Show a message in its context, loading the history around it if necessary.
 *
 * @param {string} conversationId
 * @param {string} id
 * @param {string | null} [thread] The thread to show it in. A reply must be shown in its own.
 */
export async function jumpToMessage(conversationId, id, thread = null) {
  const timeline = timelineOf(conversationId, thread);
  timeline.cancelLoad();
  jumping.add(timeline);
  const loading = timeline.find(id) ? null : timeline.loadAround(id);
  showConversation(conversationId, thread);
  await loading?.catch(showBackgroundError);
  scrollRequest.value = { timeline, id };
  jumping.delete(timeline);
}

/**
 * Show a message in its timeline or thread.
 *
 * @param {Message} message
 */
export const showMessage = ({ conversation, id, thread }) =>
  jumpToMessage(conversation, id, thread);

/**
 * @param {string} conversationId
 * @param {string | null} thread
 */
export async function jumpToLatest(conversationId, thread) {
  const timeline = timelineOf(conversationId, thread);
  timeline.cancelLoad();
  if (!timeline.hasNewest) await timeline.loadLatest().catch(showBackgroundError);
  scrollRequest.value = { timeline, id: null };
}

const currentKey = () => timelineKey(currentConversation.peek()?.id ?? "", currentThread.peek());

/**
 * Leave out the messages of muted people, except in the direct conversation with them.
 *
 * @param {Message} message
 */
function isVisible({ is_sender_muted, conversation }) {
  return !is_sender_muted || conversation.startsWith("@");
}

/** Return the `timelineKey` of each list on the screen. */
function shownKeys() {
  const id = currentConversation.peek()?.id ?? "";
  const beside = sideThread.peek();
  return beside ? [id, timelineKey(id, beside)] : [currentKey()];
}

/** Reload the open conversation, and forget the others. */
function reloadTimelines() {
  const shown = shownKeys();
  for (const [key, { timeline }] of timelines) {
    if (shown.includes(key)) timeline.reload().catch(showBackgroundError);
    else timelines.delete(key);
  }
}

addEventListener("pagehide", () => {
  const anchors = shownKeys().map((key) => [key, timelines.get(key)?.timeline.anchor]);
  sessionStorage.setItem(ANCHORS_KEY, JSON.stringify(anchors));
});

// Removing a device can discard messages, which changes their conversation's revision.
effect(() => {
  const loaded = new Set([...timelines.values()].map(({ conversationId }) => conversationId));
  let isStale = false;
  for (const { id, revision } of conversations.values()) {
    isStale ||= loaded.has(id) && revision !== (revisions.get(id) ?? revision);
    revisions.set(id, revision);
  }
  if (isStale) untracked(reloadTimelines);
});

// The node puts current nicks into mentions, quotes and summaries.
onPersonChanged((person, previous) => {
  const affectsMessages = person.nick !== previous.nick || person.is_muted !== previous.is_muted;
  if (!affectsMessages || isReloadScheduled) return;
  isReloadScheduled = true;
  setTimeout(() => {
    isReloadScheduled = false;
    reloadTimelines();
  }, RELOAD_DELAY_MS);
});
