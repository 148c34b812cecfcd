/** A searchable emoji picker. */

import { parts, withParts } from "../lazy.js";
import { IconButton } from "../ui/button.js";
import { useListbox } from "../ui/listbox.js";
import { Popover, usePopover } from "../ui/popover.js";
import { SearchField } from "../ui/text-field.js";
import { html, useEffect, useMemo, useState } from "../vendor/preact.js";

/** @typedef {(typeof import("../vendor/emoji.js").default)[number]} EmojiRow */

const COLUMNS = 8;
const MAX_RESULTS = 20 * COLUMNS;

/** Unicode's emoji groups. Only one is rendered at a time, which keeps the picker fast. */
const GROUPS = [
  { number: 0, emoji: "😀", label: "Smileys" },
  { number: 1, emoji: "👋", label: "People" },
  { number: 3, emoji: "🐻", label: "Animals and nature" },
  { number: 4, emoji: "🍎", label: "Food and drink" },
  { number: 5, emoji: "🚗", label: "Travel and places" },
  { number: 6, emoji: "⚽", label: "Activities" },
  { number: 7, emoji: "💡", label: "Objects" },
  { number: 8, emoji: "✅", label: "Symbols" },
  { number: 9, emoji: "🏁", label: "Flags" },
];

/**
 * A button that opens the picker.
 *
 * @param {{label: string, class?: string, onPick: (emoji: string) => void}} props
 */
export function EmojiButton({ label, class: className, onPick }) {
  const { anchor, trigger, close } = usePopover();

  /** @param {string} emoji */
  function pick(emoji) {
    close();
    onPick(emoji);
  }

  return html`
    <${IconButton} icon="smile" label=${label} class=${className} aria-haspopup="dialog" ...${trigger} />
    ${
      anchor &&
      html`<${Popover} anchor=${anchor} onClose=${close} class="emoji-picker" role="dialog" aria-label="Choose an emoji">
      <${EmojiPicker} onPick=${pick} />
    <//>`
    }
  `;
}

/** @param {{onPick: (emoji: string) => void}} props */
function EmojiPicker({ onPick }) {
  const [query, setQuery] = useState("");
  const [group, setGroup] = useState(GROUPS[0].number);
  const rows = parts.value?.emoji ?? [];
  const shown = useMemo(
    () =>
      query.trim() ? searchEmoji(rows, query) : rows.filter(([, , number]) => number === group),
    [rows, query, group],
  );
  const listbox = useListbox({
    count: shown.length,
    resetKey: `${group} ${query}`,
    columns: COLUMNS,
    onChoose: (index) => onPick(shown[index][0]),
  });

  useEffect(() => {
    withParts();
  }, []);

  const groupButtons = GROUPS.map(({ number, emoji, label }) => {
    const select = () => {
      setQuery("");
      setGroup(number);
    };
    const isSelected = !query && number === group;
    return html`<button type="button" aria-label=${label} title=${label} aria-pressed=${isSelected} onClick=${select}>${emoji}</button>`;
  });
  const caption = shown[listbox.selected]?.[1] ?? (rows.length > 0 ? "No emoji found" : "Loading…");
  return html`
    <${SearchField}
      label="Search emoji"
      value=${query}
      onValue=${setQuery}
      onKeyDown=${listbox.handleKeyDown}
      ...${listbox.comboboxProps}
    />
    <div class="emoji-groups">${groupButtons}</div>
    <div class="emoji-grid" aria-label="Emoji" ...${listbox.listProps}>
      ${shown.map(([emoji, label], index) => html`<div aria-label=${label} ...${listbox.optionProps(index)}>${emoji}</div>`)}
    </div>
    <p class="small dim truncate">${caption}</p>
  `;
}

/**
 * Find the emoji for which every word of the query starts a word of the name or of a
 * keyword. Exact matches come first.
 *
 * @param {EmojiRow[]} rows
 * @param {string} query
 */
function searchEmoji(rows, query) {
  const phrase = query.toLowerCase().replaceAll(":", "").trim();
  const terms = phrase.split(/\s+/);
  /** @param {EmojiRow} row */
  const rank = ([, label, , keywords, names]) => {
    if (label === phrase || names.split(" ").includes(phrase)) return 0;
    return ` ${keywords} `.includes(` ${phrase} `) ? 1 : 2;
  };
  return rows
    .filter(([emoji, label, , keywords, names]) => {
      const words = ` ${emoji} ${label.toLowerCase()} ${keywords} ${names}`;
      return terms.every((term) => words.includes(` ${term}`));
    })
    .sort((a, b) => rank(a) - rank(b))
    .slice(0, MAX_RESULTS);
}
