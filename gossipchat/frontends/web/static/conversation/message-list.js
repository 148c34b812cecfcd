/** The scrolling list of a conversation's messages. */

import { connectionState, greeting, request } from "../api/client.js";
import { feedOf } from "../network/receipts.js";
import {
  isConversationVisible,
  isWindowActive,
  readingConversationId,
} from "../state/navigation.js";
import { Button } from "../ui/button.js";
import { formatCount, formatDay, safeName } from "../ui/format.js";
import { showBackgroundError } from "../ui/toast.js";
import { html, useEffect, useLayoutEffect, useMemo, useRef, useState } from "../vendor/preact.js";
import { canEdit } from "./composer.js";
import { uploads } from "./files/uploads.js";
import { focusComposer } from "./focus.js";
import { MessageItem, PendingFileMessage, PendingMessage } from "./message.js";
import { jumpToLatest, lastArrivalNumber, scrollRequest, timelineOf } from "./messages.js";
import { outbox } from "./outbox.js";
import { buildRows, continuesGroup } from "./rows.js";
import { Scroller } from "./scroller.js";

/** @import { ConversationInfo } from "../api/schema.js" */
/** @import { Timeline } from "./timeline.js" */

const HIGHLIGHT_MS = 2500;

/**
 * This component must be keyed by its conversation.
 *
 * @param {{conversation: ConversationInfo}} props
 */
export function MessageList({ conversation }) {
  const timeline = useMemo(() => timelineOf(conversation.id), [conversation.id]);
  timeline.revision.track();
  const { listRef, isAtEnd, handleScroll } = useScrolling(timeline);
  const readMarker = useReadMarker(conversation, timeline.hasNewest && isAtEnd);

  const lastId = timeline.messages.at(-1)?.id;
  const latestOwnId = timeline.hasNewest ? timeline.messages.findLast(canEdit)?.id : null;
  const lastOwnIds = new Map(timeline.messages.filter(canEdit).map((own) => [feedOf(own), own.id]));
  const rows = buildRows(timeline.messages, readMarker).map((row) => {
    if (row.type === "day")
      return html`<p key=${row.key} class="divider">${formatDay(row.time)}</p>`;
    if (row.type === "unread") return html`<p key=${row.key} class="divider unread">New</p>`;
    return html`<${MessageItem}
      key=${row.key}
      message=${row.message}
      isGrouped=${row.isGrouped}
      isDirect=${conversation.kind === "direct"}
      isTabStop=${row.key === lastId}
      isLatestOwn=${row.key === latestOwnId}
      isLastOfFeed=${row.key === lastOwnIds.get(feedOf(row.message))}
    />`;
  });

  function showLatest() {
    jumpToLatest(conversation.id);
    focusComposer();
  }

  // Screen readers announce new messages, but not the history that scrolling loads.
  return html`<div class="message-area">
    <div
      ref=${listRef}
      class="message-list"
      role="log"
      aria-label="Messages in ${safeName(conversation.name)}"
      aria-live=${isAtEnd && rows.length > 0 ? "polite" : "off"}
      aria-relevant="additions"
      onScroll=${handleScroll}
      onKeyDown=${moveFocus}
    >
      <div class="message-rows">
        ${timeline.hasOldest && rows.length === 0 && html`<${EmptyConversation} conversation=${conversation} />`}
        ${rows}
        <${PendingMessages} conversationId=${conversation.id} timeline=${timeline} />
      </div>
    </div>
    ${
      !isAtEnd &&
      html`<${Button} icon="arrowDown" class="jump-to-latest" onClick=${showLatest}>
      ${conversation.unread ? formatCount(conversation.unread, "new message") : "Jump to latest"}
    <//>`
    }
  </div>`;
}

/**
 * Preserve the scroll position across renders, and load history as the user scrolls.
 *
 * @param {Timeline} timeline
 */
function useScrolling(timeline) {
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
    if (!timeline.isLoaded) timeline.loadLatest().catch(showBackgroundError);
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
 * Mark the conversation as read while the user is looking at its end.
 *
 * @param {ConversationInfo} conversation
 * @param {boolean} isAtEnd
 * @returns {number | null} The read marker from before that, for the "New" divider.
 */
function useReadMarker({ id, read, unread, newest }, isAtEnd) {
  const [dividerAfter, setDividerAfter] = useState(unread > 0 ? read : null);
  const isLooking = isWindowActive.value && isConversationVisible.value;
  const isReading = isLooking && isAtEnd;
  const isConnected = connectionState.value === "open";
  // The node may have counted messages that have not reached this page yet.
  const seen = Math.min(newest, lastArrivalNumber());

  useEffect(() => {
    if (isReading && isConnected && seen > read)
      request("read", { room: id, n: seen }).catch(showBackgroundError);
  }, [id, isReading, isConnected, seen, read]);

  useEffect(() => {
    if (!isLooking && unread > 0) setDividerAfter(read);
  }, [isLooking, unread, read]);

  useLayoutEffect(() => {
    readingConversationId.value = isReading ? id : null;
    return () => {
      readingConversationId.value = null;
    };
  }, [id, isReading]);

  return dividerAfter;
}

/** @param {{conversationId: string, timeline: Timeline}} props */
function PendingMessages({ conversationId, timeline }) {
  timeline.revision.track();
  const entries = outbox.value.filter(
    (entry) =>
      entry.conversation === conversationId && !entry.hasArrived && (entry.error || !entry.editing),
  );
  if (timeline.isLoaded && !timeline.hasNewest) return null;

  const last = timeline.messages.at(-1);
  const sender = greeting.value?.person ?? "";
  const texts = entries.map((entry, index) => {
    const time = new Date(entry.time).toISOString();
    const isGrouped = index > 0 || (last !== undefined && continuesGroup(last, { sender, time }));
    return html`<${PendingMessage} key=${entry.token} entry=${entry} isGrouped=${isGrouped} />`;
  });
  const files = uploads.value
    .filter(({ record }) => record.conversation === conversationId)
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
    <p class="dim">${audience[conversation.kind]}</p>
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
function moveFocus(event) {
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
