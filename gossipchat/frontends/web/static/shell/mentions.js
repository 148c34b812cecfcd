/** The list of recent messages that mention or answer the user. */

import { list } from "../api/client.js";
import { showMessage } from "../conversation/messages.js";
import { MessageSummary, useMessageQuery } from "../conversation/results.js";
import { StatusPill } from "../network/indicators.js";
import { html } from "../vendor/preact.js";
import { Banners } from "./banners.js";

export function MentionsView() {
  const { messages, error, isLoading } = useMessageQuery("mentions", () => list("mentions"));
  const items = messages.map((message) => {
    return html`<li key=${message.id}>
      <button type="button" class="option result" onClick=${() => showMessage(message)}>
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
    ${items.length > 0 ? html`<ul class="mention-list plain-list">${items}</ul>` : !isLoading && emptyState}`;
}
