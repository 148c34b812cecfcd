/** The line that says how many replies a thread has, and who wrote them. */

import { people } from "../state/people.js";
import { Avatar } from "../ui/avatar.js";
import { formatNames, formatTime, safeName } from "../ui/format.js";
import { html } from "../vendor/preact.js";

/** @import { RepliesInfo } from "../api/schema.js" */

const MAX_NAMED_PEOPLE = 3;

/** @param {{replies: RepliesInfo, unread: number}} props */
export function ThreadSummary({ replies: { count, people: ids = [], nicks = [], last }, unread }) {
  const repliers = ids.map((id, index) => people.get(id) ?? { id, nick: nicks[index] });
  const names = formatNames(
    repliers.map(({ nick }) => safeName(nick)),
    MAX_NAMED_PEOPLE,
  );
  const counted = count === 1 ? "1 reply" : `${count > 999 ? "999+" : count} replies`;
  return html`<span class="repliers" aria-hidden="true">
      ${repliers.slice(0, MAX_NAMED_PEOPLE).map((person) => html`<${Avatar} person=${person} size=${18} />`)}
    </span>
    <b>${counted}</b>${" "}
    <bdi class="truncate">from ${names}</bdi>${" "}
    ${last && html`<time class="desktop-only">${formatTime(last)}</time>`}${" "}
    ${unread > 0 && html`<span class="badge for-you">${unread > 99 ? "99+" : unread} new</span>`}`;
}
