/** Suggestions for the `@person`, `#room`, `:emoji:` or `/command` that the user is typing. */

import { parts, withParts } from "../lazy.js";
import { presenceOf } from "../network/state.js";
import { conversations, privateRooms } from "../state/conversations.js";
import { people } from "../state/people.js";
import { Avatar, PersonName, PRESENCE_LABELS } from "../ui/avatar.js";
import { safeName } from "../ui/format.js";
import { Icon } from "../ui/icons.js";
import { html } from "../vendor/preact.js";
import { commands } from "./commands.js";
import { isInCode } from "./typed-code.js";

/** @import { PersonInfo } from "../api/schema.js" */

/**
 * @typedef {object} Suggestion
 * @property {string} text The text that replaces the word.
 * @property {unknown} content
 *
 * @typedef {object} Completion
 * @property {string} word The word before the caret, including its first character.
 * @property {string} title
 * @property {Suggestion[]} suggestions
 */

const MAX_SUGGESTIONS = 8;

/** Shorter words, and those that start with a digit, are usually smileys or ports. */
const EMOJI_NAME = /(?<![!-~]):(?:[a-z][\w+-]+|[+-]1|100)$/;

const COMPLETE_EMOJI_NAME = /(?<![!-~]):([\w+-]+):$/;

/**
 * Return the suggestions for the text before the caret, or null if there are none.
 *
 * @param {string} textBeforeCaret
 * @param {string} conversationId
 * @returns {Completion | null}
 */
export function complete(textBeforeCaret, conversationId) {
  if (isInCode(textBeforeCaret)) return null;
  // Chinese and Japanese have no spaces, so a word can start after any non-ASCII letter.
  const [word] =
    textBeforeCaret.match(/^\/\w*$|(?:(?<![\w@])@|(?<![\w/@#&])#)[^\s@#]{0,64}$/u) ??
    textBeforeCaret.match(EMOJI_NAME) ??
    [];
  if (!word) return null;
  const query = word.slice(1).toLowerCase();
  const completion = { word, ...suggest(word[0], query, conversationId) };
  return completion.suggestions.length > 0 ? completion : null;
}

/**
 * Return the emoji whose complete name, such as `:tada:`, ends at the caret, or else null.
 *
 * @param {string} textBeforeCaret
 */
export function emojiBeforeCaret(textBeforeCaret) {
  const match = textBeforeCaret.match(COMPLETE_EMOJI_NAME);
  if (!match || isInCode(textBeforeCaret)) return null;
  const found = namedEmoji().find(({ name }) => name === match[1]);
  return found ? { word: match[0], emoji: found.emoji } : null;
}

/**
 * @param {string} sigil
 * @param {string} query
 * @param {string} conversationId
 */
function suggest(sigil, query, conversationId) {
  const matching = query && ` matching “${query}”`;
  if (sigil === "@")
    return { title: `People${matching}`, suggestions: suggestPeople(query, conversationId) };
  if (sigil === "#") return { title: `Rooms${matching}`, suggestions: suggestRooms(query) };
  if (sigil === ":") return { title: `Emoji${matching}`, suggestions: suggestEmoji(query) };
  return { title: "Commands", suggestions: suggestCommands(query) };
}

/**
 * @param {string} query
 * @param {string} conversationId
 * @returns {Suggestion[]}
 */
function suggestPeople(query, conversationId) {
  const members = privateRooms.get(conversationId)?.members;
  const memberIds = members && new Set(members.map(({ id }) => id));
  /** @param {PersonInfo} person */
  const canRead = (person) => !memberIds || memberIds.has(person.id);
  /** @param {PersonInfo} person */
  const isExact = (person) => person.nick.toLowerCase() === query;

  const suggestions = people
    .values()
    .filter((person) => !person.is_removed && (!person.is_self || isExact(person)))
    .filter((person) => ` ${person.nick} ${person.name}`.toLowerCase().includes(` ${query}`))
    .sort(
      (a, b) =>
        +isExact(b) - +isExact(a) ||
        +canRead(b) - +canRead(a) ||
        +b.online - +a.online ||
        (a.nick < b.nick ? -1 : 1),
    )
    .slice(0, MAX_SUGGESTIONS)
    .map((person) => ({
      text: `@${person.nick}`,
      content: html`<${Avatar} person=${person} presence=${presenceOf(person)} size=${20} />
        <span class="grow row"><${PersonName} person=${person} /></span>
        <span class="small dim">${canRead(person) ? availability(person) : "Not in this room"}</span>`,
    }));
  if (query && "here".startsWith(query)) {
    const content = html`<${Icon} name="at" /><span class="grow">here</span><span class="small dim">Notify everyone</span>`;
    suggestions.push({ text: "@here", content });
  }
  return suggestions;
}

/** @param {PersonInfo} person */
function availability(person) {
  const presence = presenceOf(person);
  const isAbsent = ["idle", "offline", "unreachable"].includes(presence);
  return PRESENCE_LABELS[presence] + (isAbsent ? " · will see it later" : "");
}

/**
 * Private rooms are not suggested, because even their names are secret.
 *
 * @param {string} query
 * @returns {Suggestion[]}
 */
function suggestRooms(query) {
  return conversations
    .values()
    .filter(
      (room) =>
        room.kind === "public" &&
        room.is_listed &&
        !room.is_archived &&
        room.name.startsWith(`#${query}`),
    )
    .sort((a, b) => (a.name < b.name ? -1 : 1))
    .slice(0, MAX_SUGGESTIONS)
    .map(({ name }) => ({
      text: name,
      content: html`<${Icon} name="hash" /><bdi class="truncate">${safeName(name.slice(1))}</bdi>`,
    }));
}

/** The list is empty until it has been loaded. */
function namedEmoji() {
  if (!parts.value) withParts();
  return (parts.value?.emoji ?? []).flatMap(([emoji, , , , names]) =>
    names.split(" ").map((name) => ({ emoji, name })),
  );
}

/**
 * @param {string} query The start of a name, or of a word in it.
 * @returns {Suggestion[]}
 */
function suggestEmoji(query) {
  return namedEmoji()
    .filter(({ name }) => `_${name}`.includes(`_${query}`))
    .sort(
      (a, b) =>
        +b.name.startsWith(query) - +a.name.startsWith(query) || a.name.length - b.name.length,
    )
    .slice(0, MAX_SUGGESTIONS)
    .map(({ emoji, name }) => ({
      text: emoji,
      content: html`<span aria-hidden="true">${emoji}</span><span class="grow">:${name}:</span>`,
    }));
}

/**
 * @param {string} query
 * @returns {Suggestion[]}
 */
function suggestCommands(query) {
  const typed = `/${query}`;
  // A complete command or alias is run as it is, and never extended to a longer one.
  if (commands.value.some(({ name, aliases }) => name === typed || aliases.includes(typed)))
    return [];
  return commands.value
    .filter(({ name }) => name.startsWith(typed))
    .map(({ name, usage, description }) => ({
      text: name,
      content: html`<span class="grow"><b>${name}</b> <span class="dim">${usage}</span><small>${description}</small></span>`,
    }));
}
