/** The scrolling list of a conversation's messages. */

import { connectionState, greeting } from "../api/client.js";
import { feedOf } from "../network/receipts.js";
import { unreadIn } from "../state/conversations.js";
import {
  currentScreen,
  isConversationVisible,
  readingKey,
  timelineKey,
} from "../state/navigation.js";
import { Button } from "../ui/button.js";
import { formatClock, formatCount, formatDay, safeName } from "../ui/format.js";
import { Icon } from "../ui/icons.js";
import { showBackgroundError } from "../ui/toast.js";
import { html, useEffect, useLayoutEffect, useMemo, useRef, useState } from "../vendor/preact.js";
import { canEdit } from "./composer.js";
import { uploads } from "./files/uploads.js";
import { focusComposer } from "./focus.js";
import { MessageItem, PendingFileMessage, PendingMessage } from "./message.js";
import { firstUnread, jumpToLatest, openTimeline, scrollRequest, timelineOf } from "./messages.js";
import { outbox } from "./outbox.js";
import { markedIds, useSeenMessages, whenReported } from "./reading.js";
import { buildRows, continuesGroup } from "./rows.js";
import { Scroller } from "./scroller.js";
import { MAX_FOLDED } from "./timeline.js";
import { firstKeyInView, skipped } from "./unread-bar.js";

/** @import { ConversationInfo, Message } from "../api/schema.js" */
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
  const { folded } = timeline;
  const storms = useExpandedStorms(timeline, folded);
  // Folded alerts may never fill the window, so loading could go back and forth forever.
  const isCrowded = folded.size >= MAX_FOLDED;
  const { listRef, isAtEnd, handleScroll } = useScrolling(
    conversation.id,
    thread,
    timeline,
    isCrowded,
  );
  const seen = useSeenMessages(listRef, {
    isVisible: isConversationVisible.value,
    find: (id) => timeline.find(id),
    onFirst(id) {
      const key = timeline.find(id ?? "")?.sort_key ?? null;
      firstKeyInView.value = timeline.messages.length > 0 ? key : "";
    },
  });
  const firstNewId = useFirstNewId(conversation, thread, seen.isLooking);
  useReadingStatus(
    timelineKey(conversation.id, thread),
    seen.isLooking && timeline.hasNewest && isAtEnd,
  );

  const lastId = timeline.messages.at(-1)?.id;
  const latestOwnId = timeline.hasNewest ? timeline.messages.findLast(canEdit)?.id : null;
  const lastOwnIds = new Map(timeline.messages.filter(canEdit).map((own) => [feedOf(own), own.id]));
  const rows = buildRows(timeline.messages, firstNewId, folded, storms.expanded).map((row) => {
    if (row.type === "day")
      return html`<p key=${row.key} class="divider">${formatDay(row.time)}</p>`;
    if (row.type === "unread") return html`<p key=${row.key} class="divider unread">New</p>`;
    if (row.type === "storm") return html`<${Storm} ...${row} onToggle=${storms.toggle} />`;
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
        ${isCrowded && !timeline.hasOldest && moreButton("earlier", () => timeline.loadOlder())}
        ${rows}
        ${isCrowded && !timeline.hasNewest && moreButton("later", () => timeline.loadNewer())}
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
 * The row that stands for the alerts of a storm. They stay unread, so the unread bar counts them.
 *
 * @param {{alerts: Message[], isExpanded: boolean, onToggle: (alerts: Message[], row: HTMLElement) => void}} props
 */
function Storm({ alerts, isExpanded, onToggle }) {
  return html`<button
    type="button"
    class="storm"
    aria-expanded=${isExpanded}
    aria-live="off"
    data-id=${isExpanded ? null : alerts[0].id}
    onClick=${(/** @type {{currentTarget: HTMLElement}} */ event) => onToggle(alerts, event.currentTarget)}
  >
    <${Icon} name=${isExpanded ? "down" : "right"} />
    <b>${formatCount(alerts.length, "earlier alert")}</b> since ${formatClock(alerts[0].time)}
  </button>`;
}

/** @type {(direction: string, load: () => Promise<void>) => unknown} */
const moreButton = (direction, load) =>
  html`<div class="partition-more"><${Button} onClick=${() => load().catch(showBackgroundError)}>Show ${direction} messages<//></div>`;

/**
 * Track the storms that the user has expanded, or has jumped into.
 *
 * @param {Timeline} timeline
 * @param {Map<string, Message[]>} folded
 */
function useExpandedStorms(timeline, folded) {
  // A storm grows at both ends, so it is remembered by one of its alerts.
  const ids = useRef(/** @type {Set<string>} */ (new Set())).current;
  const requested = scrollRequest.value;
  if (requested?.timeline === timeline && requested.id && folded.has(requested.id))
    ids.add(requested.id);
  const expanded = new Set([...ids].map((id) => folded.get(id) ?? []));

  /** @type {(alerts: Message[], row: HTMLElement) => void} */
  function toggle(alerts, row) {
    const { id } = alerts[0];
    if (expanded.has(alerts)) for (const alert of alerts) ids.delete(alert.id);
    else ids.add(id);
    // The row stays where it is. While it is expanded, the anchor is the alert below it.
    const top = row.offsetTop - (row.offsetParent?.scrollTop ?? 0);
    timeline.anchor = { id, offset: ids.has(id) ? top + row.offsetHeight : top };
    timeline.revision.notify();
  }

  return { expanded, toggle };
}

/**
 * Preserve the scroll position across renders, and load history as the user scrolls.
 *
 * @param {string} conversationId
 * @param {string | null} thread
 * @param {Timeline} timeline
 * @param {boolean} isCrowded Whether further pages are loaded only on request.
 */
function useScrolling(conversationId, thread, timeline, isCrowded) {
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
    if (isCrowded) return;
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
  const isReading = isLookingAtEnd && skipped.value.count === 0 && markedIds.value.length === 0;
  useLayoutEffect(() => {
    readingKey.value = isReading ? id : null;
    return () => {
      readingKey.value = null;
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
    public: "Everyone in your team can read this room.",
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
