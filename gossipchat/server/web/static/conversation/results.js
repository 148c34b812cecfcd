/** Lists of messages outside their conversation: search results and mentions. */

import { Avatar, PersonName } from "../ui/avatar.js";
import { formatTime, safeName, safeText } from "../ui/format.js";
import { html } from "../vendor/preact.js";
import { onMessage } from "./messages.js";
import { renderExcerpt } from "./spans.js";

/** @import { Message } from "../api/schema.js" */

/**
 * Call a function whenever a message arrives that could affect a list. In particular, deleted
 * text must not stay on the screen.
 *
 * @param {() => void} refresh
 */
export function watchMessages(refresh) {
  return onMessage(({ is_mention, redacted, updated, kind }) => {
    if (is_mention || redacted || (updated && kind !== "react")) refresh();
  });
}

/** @param {{message: Message}} props */
export function MessageSummary({ message }) {
  const sender = { id: message.sender, nick: message.nick, name: message.name };
  const origin = message.room.startsWith("@")
    ? `with ${safeName(message.room)}`
    : `in ${safeName(message.room)}`;
  const fileName = safeName(message.attachment?.name ?? "");
  const text = message.spans?.length
    ? renderExcerpt(message.spans)
    : safeText(message.summary ?? "");
  return html`<${Avatar} person=${sender} size=${32} />
    <span class="message-summary grow">
      <span class="message-header">
        <${PersonName} person=${sender} />
        <bdi class="small dim truncate">${message.thread ? `in a thread ${origin}` : origin}</bdi>
        <time>${formatTime(message.time)}</time>
        ${message.edited && html`<span class="small dim">(edited)</span>`}
      </span>
      <span class="excerpt" dir="auto">${fileName}${fileName && text && " · "}${text}</span>
    </span>`;
}
