/**
 * Text formatting for names, times and counts.
 *
 * Nothing here produces HTML. Untrusted text only ever becomes text nodes, and characters
 * that could reorder or hide text are escaped, as in `\u202e`.
 */

const CONTROL_CHARACTERS = /[^\P{Cc}\n\t]|[\p{Cs}\p{Zl}\p{Zp}\u202a-\u202e\u2066-\u2069]/gu;
const INVISIBLE_CHARACTERS = /(?! )[\p{Cc}\p{Cf}\p{Cs}\p{Z}\p{DI}\u2800\u{1d159}]/gu;

// Dates are formatted by hand because the first use of `Intl` delays startup.
const WEEKDAYS = "Sunday Monday Tuesday Wednesday Thursday Friday Saturday".split(" ");
const MONTHS =
  "January February March April May June July August September October November December".split(
    " ",
  );

/** @typedef {string | number} Time An ISO time, or milliseconds since the Unix epoch. */

/** @param {string} character */
const escapeCharacter = (character) =>
  `\\u${character.codePointAt(0)?.toString(16).padStart(4, "0")}`;

/**
 * Escape control characters and bidirectional overrides in other people's text.
 *
 * @param {string} text
 */
export function safeText(text) {
  return text.replace(CONTROL_CHARACTERS, escapeCharacter);
}

/**
 * Escape invisible characters in a name, so that they cannot disguise it as another.
 *
 * @param {string} name
 */
export function safeName(name) {
  return name.replace(INVISIBLE_CHARACTERS, escapeCharacter);
}

/**
 * Format names as "Ann, Bo and Cy", or as "Ann, Bo and 5 others" above the limit.
 *
 * @param {string[]} names
 */
export function formatNames(names, limit = 3) {
  const parts =
    names.length > limit
      ? [...names.slice(0, limit - 1), `${names.length - limit + 1} others`]
      : names;
  return parts.length > 1 ? `${parts.slice(0, -1).join(", ")} and ${parts.at(-1)}` : parts.join("");
}

/**
 * Format a count with its noun, as in "1 device" or "2 devices".
 *
 * @param {number} count
 * @param {string} singular
 */
export function formatCount(count, singular, plural = `${singular}s`) {
  return `${count} ${count === 1 ? singular : plural}`;
}

/**
 * Format a time of day as "14:05".
 *
 * @param {Time} time
 */
export function formatClock(time) {
  const date = new Date(time);
  return [date.getHours(), date.getMinutes()]
    .map((part) => String(part).padStart(2, "0"))
    .join(":");
}

/**
 * Format a date as "Today", "Yesterday" or "Friday, December 18", with the year if needed.
 *
 * @param {Time} time
 */
export function formatDay(time, now = Date.now()) {
  const date = new Date(time);
  const today = new Date(now);
  const yesterday = new Date(today.getFullYear(), today.getMonth(), today.getDate() - 1);
  if (date.toDateString() === today.toDateString()) return "Today";
  if (date.toDateString() === yesterday.toDateString()) return "Yesterday";
  const year = date.getFullYear() === today.getFullYear() ? "" : `, ${date.getFullYear()}`;
  return `${WEEKDAYS[date.getDay()]}, ${MONTHS[date.getMonth()]} ${date.getDate()}${year}`;
}

/**
 * Format a time as "14:05" if it is today, and otherwise as "Yesterday at 14:05".
 *
 * @param {Time} time
 */
export function formatTime(time, now = Date.now()) {
  const day = formatDay(time, now);
  return day === "Today" ? formatClock(time) : `${day} at ${formatClock(time)}`;
}

/**
 * Format a time as the value of a `datetime-local` input.
 *
 * @param {number} time
 */
export function formatTimeInput(time) {
  const offsetMs = new Date(time).getTimezoneOffset() * 60_000;
  return new Date(time - offsetMs).toISOString().slice(0, "YYYY-MM-DDTHH:MM".length);
}
