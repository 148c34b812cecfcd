/** Lists of messages outside their conversation: search results and mentions. */

import { connectionState } from "../api/client.js";
import { Avatar, PersonName } from "../ui/avatar.js";
import { formatTime, safeName, safeText } from "../ui/format.js";
import { errorText } from "../ui/toast.js";
import { html, useEffect, useState } from "../vendor/preact.js";
import { onMessage } from "./messages.js";
import { renderExcerpt } from "./spans.js";

/** @import { Message } from "../api/schema.js" */

/** Keystrokes and changes to messages are collected for this long before a query. */
const QUERY_DELAY_MS = 120;

/**
 * Run a query for messages, and repeat it whenever a message that could affect the result
 * arrives. In particular, deleted text does not stay on the screen.
 *
 * @param {string} key Identifies the query. An empty key means that there is no query.
 * @param {() => Promise<Message[]>} fetchMessages Returns messages, oldest first.
 * @returns {{messages: Message[], error: string | null, isLoading: boolean}} The messages
 *   are newest first.
 */
export function useMessageQuery(key, fetchMessages) {
  const [result, setResult] = useState({
    key: "",
    messages: /** @type {Message[]} */ ([]),
    error: /** @type {string | null} */ (null),
  });
  const isConnected = connectionState.value === "open";

  useEffect(() => {
    if (!key) return undefined;
    let isCurrent = true;
    let isScheduled = false;

    async function run() {
      isScheduled = false;
      if (!isCurrent) return;
      const outcome = await fetchMessages().then(
        (messages) => ({ key, messages: messages.reverse(), error: null }),
        (error) => ({ key, messages: [], error: errorText(error) }),
      );
      if (isCurrent) setResult(outcome);
    }

    function schedule() {
      if (!isScheduled) setTimeout(run, QUERY_DELAY_MS);
      isScheduled = true;
    }

    schedule();
    const unsubscribe = onMessage(({ is_mention, redacted, updated, kind }) => {
      if (is_mention || redacted || (updated && kind !== "react")) schedule();
    });
    return () => {
      isCurrent = false;
      unsubscribe();
    };
  }, [key, isConnected]);

  // The results of an earlier query are withheld, so that Enter cannot choose one of them.
  return result.key === key
    ? { ...result, isLoading: false }
    : { messages: [], error: null, isLoading: key !== "" };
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
