/** The scrolling list of a conversation's messages. */

import { connectionState, greeting } from "../api/client.js";
import { feedOf } from "../network/receipts.js";
import { unreadIn } from "../state/conversations.js";
import {
  currentScreen,
  isConversationVisible,
  readingKeys,
  timelineKey,
} from "../state/navigation.js";
import { everyone } from "../state/team.js";
import { Button } from "../ui/button.js";
import { formatCount, formatDay, safeName } from "../ui/format.js";
import { showBackgroundError } from "../ui/toast.js";
import { html, useEffect, useLayoutEffect, useMemo, useRef, useState } from "../vendor/preact.js";
import { canEdit } from "./composer.js";
import { uploads } from "./files/uploads.js";
import { focusComposer } from "./focus.js";
import { MessageItem, PendingFileMessage, PendingMessage } from "./message.js";
import { firstUnread, jumpToLatest, openTimeline, scrollRequest, timelineOf } from "./messages.js";
import { OutageDivider, useOutages } from "./outages.js";
import { outbox } from "./outbox.js";
import { awaitsInput, isIdle, markedIds, useSeenMessages, whenReported } from "./reading.js";
import { buildRows, continuesGroup } from "./rows.js";
import { Scroller } from "./scroller.js";
import { progressIn } from "./unread-bar.js";

/** @import { ConversationInfo } from "../api/schema.js" */
/** @import { Timeline } from "./timeline.js" */

const HIGHLIGHT_MS = 2500;

/**
 * This component must be keyed by its conversation and thread.
 *
 * @param {{conversation: ConversationInfo, thread: string | null}} props
 */
export function MessageList({ conversation, thread }) {
  const timeline = useMemo(() => timelineOf(conversation.id, thread), [conversation.id]);
  timeline.revision.track();
  // On a phone, the list of messages stays mounted behind the list of conversations.
  useLayoutEffect(() => {
    if (isConversationVisible.value && connectionState.peek() === "open")
      openTimeline(conversation.id, thread).catch(showBackgroundError);
  }, [conversation.id, currentScreen.value === "list"]);
  const { listRef, isAtEnd, handleScroll } = useScrolling(conversation.id, thread, timeline);
  const { firstKeyInView, skipped } = progressIn(thread);
  const seen = useSeenMessages(listRef, {
    isVisible: isConversationVisible.value,
    find: (id) => timeline.find(id),
    onFirst(id) {
      const key = timeline.find(id ?? "")?.sort_key ?? null;
      firstKeyInView.value = timeline.messages.length > 0 ? key : "";
    },
  });
  const firstNewId = useFirstNewId(conversation, thread, seen.isLooking && !isIdle.value);
  useReadingStatus(
    timelineKey(conversation.id, thread),
    seen.isLooking && timeline.hasNewest && isAtEnd && skipped.value.count === 0,
  );

  const lastId = timeline.messages.at(-1)?.id;
  const latestOwnId = timeline.hasNewest ? timeline.messages.findLast(canEdit)?.id : null;
  const lastOwnIds = new Map(timeline.messages.filter(canEdit).map((own) => [feedOf(own), own.id]));
  const moments = useOutages(conversation.id, thread, timeline);
  const lastReturn = moments.filter(({ is_restored }) => is_restored).at(-1);
  const rows = buildRows(timeline.messages, firstNewId, moments).map((row) => {
    if (row.type === "outage")
      return html`<${OutageDivider} key=${row.key} moment=${row.moment} room=${conversation.id} offersExport=${row.moment === lastReturn} />`;
    if (row.type === "day")
      return html`<p key=${row.key} class="divider">${formatDay(row.time)}</p>`;
    if (row.type === "unread") return html`<p key=${row.key} class="divider unread">New</p>`;
    return html`<${MessageItem}
      key=${row.key}
      message=${row.message}
      thread=${thread}
      isGrouped=${row.isGrouped}
      isDirect=${conversation.kind === "direct" || conversation.is_group}
      isTabStop=${row.key === lastId}
      isLatestOwn=${row.key === latestOwnId}
      isLastOfFeed=${row.key === lastOwnIds.get(feedOf(row.message))}
    />`;
  });

  const isFirstMissing = thread && timeline.hasOldest && timeline.messages[0]?.thread;

  function showLatest() {
    jumpToLatest(conversation.id, thread);
    focusComposer();
  }

  // Screen readers announce new messages, but not the history that scrolling loads.
  return html`<div class="message-area">
    <div
      ref=${listRef}
      class="message-list"
      role="log"
      aria-label="${thread ? "Thread" : "Messages"} in ${safeName(conversation.name)}"
      aria-live=${isAtEnd && rows.length > 0 ? "polite" : "off"}
      aria-relevant="additions"
      onScroll=${() => {
        handleScroll();
        seen.handleScroll();
      }}
      onKeyDown=${moveFocus}
    >
      <div class="message-rows">
        ${isFirstMissing && html`<p class="divider">The first message isn’t available</p>`}
        ${!thread && timeline.hasOldest && rows.length === 0 && html`<${EmptyConversation} conversation=${conversation} />`}
        ${rows}
        <${PendingMessages} conversationId=${conversation.id} thread=${thread} timeline=${timeline} />
      </div>
    </div>
    ${
      !isAtEnd &&
      html`<${Button} icon="arrowDown" class="jump-to-latest" onClick=${showLatest}>
      ${describeBelow(unreadIn(conversation, thread) - skipped.value.count)}
    <//>`
    }
  </div>`;
}

/**
 * Preserve the scroll position across renders, and load history as the user scrolls.
 *
 * @param {string} conversationId
 * @param {string | null} thread
 * @param {Timeline} timeline
 */
function useScrolling(conversationId, thread, timeline) {
  const scroller = useMemo(() => new Scroller(timeline), [timeline]);
  const listRef = useRef(/** @type {HTMLElement | null} */ (null));
  const [isAtEnd, setAtEnd] = useState(timeline.anchor === null);
  const isConnected = connectionState.value === "open";
  const requested = scrollRequest.value;
  // The user may have scrolled since the last scroll event, and the rows are about to move.
  scroller.capture();

  function loadWhatIsMissing() {
    setAtEnd(timeline.anchor === null);
    if (timeline.isLoading || connectionState.peek() !== "open") return;
    if (!timeline.isLoaded) openTimeline(conversationId, thread).catch(showBackgroundError);
    else if (scroller.isNearTop && !timeline.hasOldest)
      timeline.loadOlder().catch(showBackgroundError);
    else if (scroller.isNearBottom) timeline.loadNewer().catch(showBackgroundError);
  }

  useLayoutEffect(() => {
    scroller.element = listRef.current;
    if (requested?.timeline === timeline) {
      scrollRequest.value = null;
      scroller.scrollTo(requested.id);
      if (requested.id) highlight(scroller.rowOf(requested.id));
    } else {
      scroller.restore();
    }
    if (isConnected && !timeline.isLoaded) loadWhatIsMissing();
    else setAtEnd(timeline.anchor === null);
  });

  // Further pages wait until the rows that are already here have been painted.
  useEffect(loadWhatIsMissing);

  useLayoutEffect(() => {
    const list = /** @type {HTMLElement} */ (listRef.current);
    const observer = new ResizeObserver(() => scroller.restore());
    for (const element of [list, ...list.children]) observer.observe(element);
    return () => observer.disconnect();
  }, [scroller]);

  function handleScroll() {
    scroller.capture();
    loadWhatIsMissing();
  }

  return { listRef, isAtEnd, handleScroll };
}

/**
 * Return the message that the "New" divider precedes. It stays put while the user is reading.
 *
 * @param {ConversationInfo} conversation
 * @param {string | null} thread
 * @param {boolean} isLooking
 */
function useFirstNewId(conversation, thread, isLooking) {
  const { id } = conversation;
  const unread = unreadIn(conversation, thread);
  const [firstNewId, setFirstNewId] = useState(/** @type {string | null} */ (null));

  function update() {
    whenReported()
      .then(() => firstUnread(id, thread))
      .then((first) => first && setFirstNewId(first.id), showBackgroundError);
  }

  useLayoutEffect(() => {
    if (unread > 0 || markedIds.value.length > 0) update();
  }, [id, markedIds.value.length]);

  useEffect(() => {
    if (!isLooking && unread > 0) update();
  }, [isLooking, unread]);

  return firstNewId;
}

/**
 * Hold back the badge of a conversation whose messages are being seen.
 *
 * @param {string} id The `timelineKey` of the list.
 * @param {boolean} isLookingAtEnd
 */
function useReadingStatus(id, isLookingAtEnd) {
  const isReading = isLookingAtEnd && markedIds.value.length === 0 && !awaitsInput.value;
  useLayoutEffect(() => {
    if (!isReading) return undefined;
    readingKeys.value = [...readingKeys.value, id];
    return () => {
      readingKeys.value = readingKeys.value.filter((key) => key !== id);
    };
  }, [id, isReading]);
}

/** @param {number} unread The number of unread messages that are not above the window. */
function describeBelow(unread) {
  if (unread <= 0) return "Jump to latest";
  return unread > 99 ? "99+ new messages" : formatCount(unread, "new message");
}

/** @param {{conversationId: string, thread: string | null, timeline: Timeline}} props */
function PendingMessages({ conversationId, thread, timeline }) {
  timeline.revision.track();
  // A reply that was not sent also shows in the timeline, where the sidebar's warning leads.
  /** @type {(target: {conversation: string, thread: string | null}, hasFailed: boolean) => boolean} */
  const isShown = (target, hasFailed) =>
    target.conversation === conversationId && (target.thread === thread || (hasFailed && !thread));
  const entries = outbox.value.filter(
    (entry) =>
      isShown(entry, Boolean(entry.error)) && !entry.hasArrived && (entry.error || !entry.editing),
  );
  if (timeline.isLoaded && !timeline.hasNewest) return null;

  const last = timeline.messages.at(-1);
  const sender = greeting.value?.person ?? "";
  const texts = entries.map((entry, index) => {
    const time = new Date(entry.time).toISOString();
    const isGrouped =
      index > 0 ||
      (last !== undefined && continuesGroup(last, { sender, time, thread: thread ?? undefined }));
    return html`<${PendingMessage} key=${entry.token} entry=${entry} isGrouped=${isGrouped} />`;
  });
  const files = uploads.value
    .filter(({ record, stage }) => isShown(record, stage.value === "failed"))
    .map((upload) => html`<${PendingFileMessage} key=${upload.record.token} upload=${upload} />`);
  return [...texts, ...files];
}

/** @param {{conversation: ConversationInfo}} props */
function EmptyConversation({ conversation }) {
  const audience = {
    public: `${everyone.value} can read this room.`,
    private: "Only the people you invite can read this room.",
    direct: "Direct messages are encrypted between your devices and theirs.",
  };
  return html`<div class="empty-state">
    <h2>No messages yet</h2>
    <p class="dim">${audience[conversation.is_group ? "direct" : conversation.kind]}</p>
  </div>`;
}

/** @param {HTMLElement | null} row */
function highlight(row) {
  if (!row) return;
  row.focus({ preventScroll: true });
  row.dataset.highlighted = "";
  setTimeout(() => delete row.dataset.highlighted, HIGHLIGHT_MS);
}

/**
 * Move the focus between messages with the arrow keys.
 *
 * @param {KeyboardEvent & {currentTarget: HTMLElement, target: HTMLElement}} event
 */
export function moveFocus(event) {
  const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
  if (!step || event.altKey) return;
  event.preventDefault();
  const rows = [
    .../** @type {NodeListOf<HTMLElement>} */ (event.currentTarget.querySelectorAll("[data-id]")),
  ];
  const next = rows.findIndex((row) => row.contains(event.target)) + step;
  if (next >= rows.length) focusComposer();
  else rows[next]?.focus();
}
