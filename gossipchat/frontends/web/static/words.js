/**
 * Pure text formatting for names, times and counts.
 *
 * Nothing here produces HTML. Untrusted text becomes text nodes, and characters that
 * could reorder or hide text are escaped, as in `\u202e`.
 */

const CONTROL_CHARACTERS = /[^\P{Cc}\n\t]|[\p{Cs}\p{Zl}\p{Zp}\u202a-\u202e\u2066-\u2069]/gu;
const INVISIBLE_CHARACTERS = /(?! )[\p{Cc}\p{Cf}\p{Cs}\p{Z}\p{DI}\u2800\u{1d159}]/gu;

const escaped = (character) =>
  `\\u${character.codePointAt(0).toString(16).padStart(4, "0")}`;

/** Escape control characters and bidirectional overrides in message text. */
export const plain = (text) => text.replace(CONTROL_CHARACTERS, escaped);

/** Escape invisible characters in a name so that they cannot disguise it as another. */
export const nameOf = (name) => name.replace(INVISIBLE_CHARACTERS, escaped);

/**
 * Format names as `clara and emil`, or as `34 members` if there are more than `limit`.
 */
export function several(names, limit = 3) {
  if (names.length > limit) return `${names.length} members`;
  const shown = names.map(nameOf).sort();
  const last = shown.pop();
  return shown.length ? `${shown.join(", ")} and ${last}` : last;
}

export const count = (number, singular, plural = `${singular}s`) =>
  `${number < 1000 ? number : number.toLocaleString("en")} ${number === 1 ? singular : plural}`;

// Dates are formatted by hand because the first use of `Intl` delays startup.
const DAYS = "Sunday Monday Tuesday Wednesday Thursday Friday Saturday".split(" ");
const MONTHS = `January February March April May June
  July August September October November December`.split(/\s+/);

/** Format an ISO time or a millisecond timestamp as `14:05`. */
export function clock(time) {
  const date = new Date(time);
  const twoDigits = (number) => String(number).padStart(2, "0");
  return `${twoDigits(date.getHours())}:${twoDigits(date.getMinutes())}`;
}

/**
 * Format a date as `Friday 18 December`, adding the year if it is not the current one.
 */
export function day(time, now) {
  const date = new Date(time);
  const same = date.getFullYear() === new Date(now).getFullYear();
  const year = same ? "" : ` ${date.getFullYear()}`;
  return `${DAYS[date.getDay()]} ${date.getDate()} ${MONTHS[date.getMonth()]}${year}`;
}

/** Format a time as `since 14:02`, adding the date if it is not today. */
export function since(time, now) {
  const today = new Date(time).toDateString() === new Date(now).toDateString();
  return `since ${today ? "" : `${day(time, now)}, `}${clock(time)}`;
}

/** Format the interval from `time` to `now`, such as `4 min`. */
export function duration(time, now) {
  const seconds = Math.max(0, (now - Date.parse(time)) / 1000);
  if (seconds < 60) return `${Math.floor(seconds)} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 86400) return `${Math.floor(seconds / 3600)} h`;
  return count(Math.floor(seconds / 86400), "day");
}

/** Map a person's ID deterministically to one of eight color classes. */
export function color(id) {
  let sum = 0;
  for (const character of id) sum = (sum * 31 + character.codePointAt(0)) % 65521;
  return `c${sum % 8}`;
}
