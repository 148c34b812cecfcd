/** The list of the messages that mention or answer the user. */

import { list } from "../api/client.js";
import { showMessage } from "../conversation/messages.js";
import { PAGE_SIZE, ResultList, usePagedList } from "../conversation/paged-list.js";
import { readRevision } from "../conversation/reading.js";
import { MessageSummary, watchMessages } from "../conversation/results.js";
import { StatusPill } from "../network/indicators.js";
import { rememberChoice, rememberedChoice } from "../state/history.js";
import { html } from "../vendor/preact.js";
import { Banners } from "./banners.js";
import { unreadForUser } from "./sections.js";

/** @import { Message } from "../api/schema.js" */

export function MentionsView() {
  const chosenIndex = rememberedChoice()?.index;
  const mentions = usePagedList({
    key: "mentions",
    readPage: async (/** @type {Message[]} */ earlier) =>
      (await list("mentions", { limit: PAGE_SIZE, before: earlier.at(-1)?.n })).reverse(),
    // A mention stops being new when it is read, here or on another device.
    watch: (refresh) => [
      watchMessages(refresh),
      readRevision.subscribe(refresh),
      unreadForUser.subscribe(refresh),
    ],
    minIndex: chosenIndex,
  });
  const { error, isLoading } = mentions;
  const items = mentions.items.map((message, index) => {
    function open() {
      rememberChoice({ index });
      showMessage(message);
    }
    return html`<li key=${message.id}>
      <button type="button" class="option result" onClick=${open}>
        <${MessageSummary} message=${message} />
        ${message.is_unread && html`<span class="badge for-you">New</span>`}
      </button>
    </li>`;
  });
  const emptyState = html`<div class="empty-state">
    <h2>${error ?? "No mentions yet"}</h2>
    <p class="dim">When someone mentions you or replies to you in a room, you’ll find it here.</p>
  </div>`;
  return html`<header class="sheet-header"><h1 class="grow">Mentions</h1><${StatusPill} /></header>
    <${Banners} />
    ${items.length > 0 ? html`<${ResultList} list=${mentions} chosenIndex=${chosenIndex}>${items}<//>` : !isLoading && emptyState}`;
}
