/** How a conversation is labeled in the sidebar, the header and search results. */

import { presenceOf } from "../network/state.js";
import { people } from "../state/people.js";
import { Avatar, PersonName } from "../ui/avatar.js";
import { safeName, safeText } from "../ui/format.js";
import { Icon } from "../ui/icons.js";
import { html } from "../vendor/preact.js";

/** @import { ConversationInfo } from "../api/schema.js" */

/** @param {{conversation: ConversationInfo}} props */
export function ConversationIcon({ conversation }) {
  const person = people.get(conversation.person);
  if (person) return html`<${Avatar} person=${person} presence=${presenceOf(person)} />`;
  if (conversation.is_group) return html`<${Icon} name="people" />`;
  const icons = { public: "hash", private: "lock", direct: "at" };
  return html`<${Icon} name=${icons[conversation.kind]} />`;
}

/**
 * The name without its first character, for which the icon stands.
 *
 * @param {{conversation: ConversationInfo}} props
 */
export function ConversationName({ conversation }) {
  const person = people.get(conversation.person);
  if (person) return html`<${PersonName} person=${person} />`;
  if (conversation.is_group) {
    const names = safeText(conversation.name.slice(1).replaceAll(",@", ", "));
    return html`<bdi class="truncate">${names}</bdi>`;
  }
  return html`<bdi class="truncate">${safeName(conversation.name.slice(1))}</bdi>
    ${conversation.kind === "private" && html`<span class="visually-hidden">(private)</span>`}`;
}
