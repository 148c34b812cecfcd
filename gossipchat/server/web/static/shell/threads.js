/** The list of the user's threads, and the header of an open thread. */

import { connectionState, list, request } from "../api/client.js";
import { offerComposer } from "../conversation/focus.js";
import { jumpToMessage, onMessage, timelineOf } from "../conversation/messages.js";
import { PAGE_SIZE, ResultList, usePagedList } from "../conversation/paged-list.js";
import { ThreadSummary } from "../conversation/thread-summary.js";
import { StatusPill } from "../network/indicators.js";
import { rememberChoice, rememberedChoice } from "../state/history.js";
import {
  closeThread,
  showConversation,
  showConversationList,
  showThreads,
} from "../state/navigation.js";
import { Button, IconButton } from "../ui/button.js";
import { safeName, safeText } from "../ui/format.js";
import { showError } from "../ui/toast.js";
import { html, useEffect, useState } from "../vendor/preact.js";
import { Banners } from "./banners.js";
import { unreadReplyCount } from "./sections.js";
import { UnreadElsewhere } from "./sidebar.js";

/** @import { ConversationInfo, ThreadInfo } from "../api/schema.js" */

/**
 * The thread that was opened from the list, to which leaving it returns.
 *
 * @type {string | null}
 */
let openedFromList = null;

export function ThreadsView() {
  const chosenIndex = rememberedChoice()?.index;
  const threads = usePagedList({
    key: "threads",
    readPage: (/** @type {ThreadInfo[]} */ earlier) =>
      list("threads", { limit: PAGE_SIZE, skip: earlier.length || undefined }),
    watch: watchThreads,
    minIndex: chosenIndex,
  });
  const items = threads.items.map(({ id, conversation, room, first, replies, unread }, index) => {
    function open() {
      rememberChoice({ index });
      openedFromList = id;
      showConversation(conversation, id);
    }
    return html`<li key="${conversation} ${id}">
      <button type="button" class="option result thread-item" onClick=${open}>
        <bdi class="small dim truncate">${safeName(room)}</bdi>
        <bdi class="truncate ${first.excerpt ? "" : "dim"}">${safeText(first.text)}</bdi>
        <span class="thread-summary"><${ThreadSummary} replies=${replies} unread=${unread} /></span>
      </button>
    </li>`;
  });
  const emptyState = html`<div class="empty-state">
    <h2>${threads.error ?? "No threads yet"}</h2>
    <p class="dim">When you follow a thread, or write or are mentioned in one, you’ll find it here.</p>
  </div>`;
  return html`<header class="sheet-header conversation-header">
      <${IconButton} icon="left" label="Back" class="back phone-only" onClick=${showConversationList} />
      <h1 class="grow">Threads</h1>
      <${StatusPill} />
    </header>
    <${Banners} />
    ${items.length > 0 ? html`<${ResultList} list=${threads} chosenIndex=${chosenIndex}>${items}<//>` : !threads.isLoading && emptyState}`;
}

/** @param {{conversation: ConversationInfo, thread: string, isBeside?: boolean}} props */
export function ThreadHeader({ conversation, thread, isBeside }) {
  const close = html`<${IconButton}
    icon=${isBeside ? "close" : "left"}
    label="Close thread"
    class=${isBeside ? "" : "back"}
    aria-keyshortcuts="Escape"
    onClick=${() => leaveThread(conversation.id, thread)}
  />`;
  return html`<header class="sheet-header conversation-header">
    ${!isBeside && close}
    <${UnreadElsewhere} />
    <${isBeside ? "h2" : "h1"} class="grow truncate">Thread <bdi class="thread-place">${conversation.kind === "direct" ? "with" : "in"} ${safeName(conversation.name)}</bdi><//>
    <${FollowButton} room=${conversation.id} target=${thread} />
    ${isBeside ? close : html`<div class="row desktop-only"><${StatusPill} /></div>`}
  </header>`;
}

/** @param {{room: string, target: string}} props */
function FollowButton({ room, target }) {
  const [thread, setThread] = useState(/** @type {ThreadInfo | null} */ (null));
  const isConnected = connectionState.value === "open";

  useEffect(() => {
    if (!isConnected) return undefined;
    let isCurrent = true;

    function load() {
      // The message list reports a thread that cannot be loaded.
      request("thread", { room, target }).then(
        (info) => isCurrent && setThread(info),
        () => undefined,
      );
    }

    load();
    // Writing in a thread, or being mentioned in it, follows it.
    const unsubscribe = onMessage((message) => {
      if (message.thread === target && (message.is_own || message.is_mention)) load();
    });
    return () => {
      isCurrent = false;
      unsubscribe();
      setThread(null);
    };
  }, [room, target, isConnected]);

  if (!thread) return null;
  const change = { room, target, is_followed: !thread.is_followed };
  return html`<${Button} onClick=${() => request("follow_thread", change).then(setThread, showError)}>
    ${thread.is_followed ? "Unfollow" : "Follow"}
  <//>`;
}

/**
 * Return to the list of threads, or to the open thread's first message in the timeline.
 *
 * @param {string} conversationId
 * @param {string} thread
 */
export function leaveThread(conversationId, thread) {
  closeThread();
  if (thread === openedFromList) showThreads();
  else if (timelineOf(conversationId).find(thread)) jumpToMessage(conversationId, thread);
  else offerComposer();
  openedFromList = null;
}

/** @param {() => void} refresh */
function watchThreads(refresh) {
  const unsubscribe = onMessage(({ thread, replies, updated }) => {
    if (thread || replies || updated?.replies) refresh();
  });
  return [unsubscribe, unreadReplyCount.subscribe(refresh)];
}
