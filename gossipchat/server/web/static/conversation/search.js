/** The search dialog, which finds rooms, people and messages. It never creates anything. */

import { list } from "../api/client.js";
import { openNewGroup } from "../lazy.js";
import { conversations, conversationWith } from "../state/conversations.js";
import { rememberChoice } from "../state/history.js";
import { openConversation, showConversation } from "../state/navigation.js";
import { people } from "../state/people.js";
import { Dialog, openDialog } from "../ui/dialog.js";
import { useListbox } from "../ui/listbox.js";
import { SearchField } from "../ui/text-field.js";
import { html, useLayoutEffect, useRef, useState } from "../vendor/preact.js";
import { ConversationIcon, ConversationName } from "./label.js";
import { showMessage } from "./messages.js";
import { ListEnd, PAGE_SIZE, usePagedList } from "./paged-list.js";
import { MessageSummary, watchMessages } from "./results.js";

/** @import { ConversationInfo, Message } from "../api/schema.js" */
/** @import { Choice } from "../state/history.js" */

const MAX_CONVERSATIONS = 6;

/**
 * The search whose result was opened last, which the dialog offers again.
 *
 * @type {Choice | null}
 */
let lastSearch = null;

export function openSearch(query = "") {
  if (lastSearch && !query) resumeSearch(lastSearch);
  else openDialog(SearchDialog, { initialQuery: query });
}

/** @param {Choice} choice */
export function resumeSearch({ query = "", index }) {
  lastSearch = null;
  openDialog(SearchDialog, { initialQuery: query, initialIndex: index });
}

export function openNewMessage() {
  openDialog(SearchDialog, { initialQuery: "", isPeopleOnly: true });
}

/** @param {{initialQuery: string, initialIndex?: number, isPeopleOnly?: boolean, onClose: () => void}} props */
function SearchDialog({ initialQuery, initialIndex, isPeopleOnly, onClose }) {
  const [query, setQuery] = useState(initialQuery);
  const words = query.trim();
  const matches = isPeopleOnly ? findPeople(words) : findConversations(words);
  const found = usePagedList({
    key: isPeopleOnly ? "" : words,
    readPage: async (/** @type {Message[]} */ earlier) =>
      (
        await list("search", { words, limit: PAGE_SIZE, before: earlier.at(-1)?.sort_key })
      ).reverse(),
    watch: (refresh) => [watchMessages(refresh)],
    minIndex: initialIndex,
  });
  const { items: messages, error, isLoading } = found;
  const count = matches.length + messages.length;
  const listbox = useListbox({ count, resetKey: query, onChoose: choose, initialIndex });

  // Typing replaces an earlier query, and the arrow keys keep it.
  const resultsRef = useRef(/** @type {HTMLElement | null} */ (null));
  useLayoutEffect(() => {
    if (initialIndex !== undefined)
      resultsRef.current?.closest("dialog")?.querySelector("input")?.select();
  }, []);

  /** @param {KeyboardEvent} event */
  function handleKeyDown(event) {
    // The selection must not wrap around to the top while more results are on their way.
    const awaitsMore = event.key === "ArrowDown" && found.hasMore && listbox.selected === count - 1;
    if (!awaitsMore) listbox.handleKeyDown(event);
  }

  /** @param {number} index */
  function choose(index) {
    const match = matches[index];
    const message = messages[index - matches.length];
    if (!match) {
      lastSearch = { query, index };
      rememberChoice(lastSearch);
    }
    onClose();
    if (!match) showMessage(message);
    else if (match.kind === "public") showConversation(match.id);
    else openConversation(match.id);
  }

  function chooseSeveral() {
    onClose();
    openNewGroup();
  }

  const label = isPeopleOnly ? "Search people" : "Search messages, rooms and people";
  const matchOptions = matches.map(
    (
      conversation,
      index,
    ) => html`<div key=${conversation.id} class="option" ...${listbox.optionProps(index)}>
      <${ConversationIcon} conversation=${conversation} /><${ConversationName} conversation=${conversation} />
    </div>`,
  );
  const messageOptions = messages.map(
    (
      message,
      index,
    ) => html`<div key=${message.id} class="option result" ...${listbox.optionProps(matches.length + index)}>
      <${MessageSummary} message=${message} />
    </div>`,
  );
  return html`<${Dialog} title=${isPeopleOnly ? "New message" : "Search"} class="search-dialog large" onClose=${onClose}>
    <${SearchField}
      label=${label}
      autofocus
      value=${query}
      onValue=${setQuery}
      onKeyDown=${handleKeyDown}
      ...${listbox.comboboxProps}
    />
    <div ref=${resultsRef} class="search-results" aria-label="Results" ...${listbox.listProps}>
      <${Group} title=${isPeopleOnly ? "People" : "Rooms and people"} options=${matchOptions} />
      <${Group} title="Messages" options=${messageOptions} />
      <${ListEnd} list=${found} />
    </div>
    <p class="search-status dim" role="status">${count === 0 && (error ?? (isLoading ? "Searching…" : "No results"))}</p>
    ${isPeopleOnly && html`<p class="key-hints"><button type="button" class="link" onClick=${chooseSeveral}>Message several people</button></p>`}
    ${
      !isPeopleOnly &&
      html`<p class="key-hints"><span>Narrow your search with <b>from:name</b>, <b>in:#room</b>, <b>on:yesterday</b>, <b>after:2027-01-31</b> or <b>before:today</b></span></p>`
    }
  <//>`;
}

/** @param {{title: string, options: unknown[]}} props */
function Group({ title, options }) {
  if (options.length === 0) return null;
  return html`<div role="group" aria-label=${title}><p class="menu-heading" aria-hidden="true">${title}</p>${options}</div>`;
}

/** @param {string} query */
function findConversations(query) {
  const typed = query.toLowerCase();
  const rooms = conversations
    .values()
    .filter(({ kind, is_listed, name }) => kind !== "direct" && is_listed && name.includes(typed));
  return sortByRelevance([...rooms, ...findPeople(query)], typed).slice(0, MAX_CONVERSATIONS);
}

/** @param {string} query */
function findPeople(query) {
  const typed = query.toLowerCase();
  const matching = people
    .values()
    .filter(
      ({ nick, name, is_removed }) =>
        !is_removed && `@${nick} ${name}`.toLowerCase().includes(typed),
    );
  return sortByRelevance(matching.map(conversationWith), typed);
}

/**
 * Sort exact names first, then names that start with the query, then recent activity.
 *
 * @param {ConversationInfo[]} found
 * @param {string} typed
 */
function sortByRelevance(found, typed) {
  const bare = typed.replace(/^[#&@]/, "");
  /** @param {ConversationInfo} conversation */
  function rank(conversation) {
    const name = conversation.name.slice(1).toLowerCase();
    if (name === bare) return 0;
    return name.startsWith(bare) ? 1 : 2;
  }
  return found.sort(
    (a, b) => rank(a) - rank(b) || b.newest - a.newest || (a.name < b.name ? -1 : 1),
  );
}
