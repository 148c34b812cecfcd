/** Typing indicators. They are hints that expire, and are never stored. */

import { follow, onConnect, request } from "../api/client.js";
import { LiveMap } from "../state/live-map.js";
import { people } from "../state/people.js";
import { PersonName } from "../ui/avatar.js";
import { html } from "../vendor/preact.js";
import { onMessage } from "./messages.js";

/** The interval at which we repeat the hint, and the time after which one expires. These
 * are the values of IRCv3's `+typing`. */
const REPEAT_MS = 3000;
const EXPIRY_MS = 6000;

const MAX_NAMED_TYPISTS = 2;

/**
 * The conversation in which each person is typing, by the person's ID.
 *
 * @type {LiveMap<{person: string, conversation: string, timer: number}>}
 */
const typists = new LiveMap();

let lastReport = { conversation: "", time: -Infinity };

/**
 * Tell the others in a conversation that the user is typing.
 *
 * @param {string} conversation
 */
export function reportTyping(conversation) {
  const time = performance.now();
  if (conversation === lastReport.conversation && time - lastReport.time < REPEAT_MS) return;
  lastReport = { conversation, time };
  request("typing", { room: conversation }).catch(() => {});
}

/** @param {{conversationId: string}} props */
export function TypingIndicator({ conversationId }) {
  const typing = typists
    .values()
    .filter(({ conversation }) => conversation === conversationId)
    .flatMap(({ person }) => people.get(person) ?? []);
  if (typing.length === 0) return html`<p class="typing"></p>`;

  const names = typing.map(
    (person, index) => html`${index > 0 && " and "}<b><${PersonName} person=${person} /></b>`,
  );
  return html`<p class="typing">
    <span class="typing-dots" aria-hidden="true"><i /><i /><i /></span>
    <span class="truncate">
      ${typing.length > MAX_NAMED_TYPISTS ? "Several people" : names} ${typing.length > 1 ? "are" : "is"} typing…
    </span>
  </p>`;
}

/** @param {string} person */
function stopTyping(person) {
  clearTimeout(typists.get(person)?.timer);
  typists.delete(person);
}

onConnect(() => {
  follow("watch_typing", {}, ({ person, conversation }) => {
    stopTyping(person);
    typists.set(person, {
      person,
      conversation,
      timer: setTimeout(() => stopTyping(person), EXPIRY_MS),
    });
  });
});

onMessage(({ sender, is_own, target }) => {
  if (target) return;
  if (is_own) lastReport.time = -Infinity;
  else stopTyping(sender);
});
