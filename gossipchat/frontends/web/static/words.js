/**
 * Text as people read it: names, times, links, counts. Pure.
 *
 * Nothing here makes HTML. What others wrote becomes text nodes, and what could turn or
 * hide text is written out, as `\u202e`.
 */

const STEERING = /[^\P{Cc}\n\t]|[\p{Cs}\p{Zl}\p{Zp}\u202a-\u202e\u2066-\u2069]/gu;
const UNSEEN = /(?! )[\p{Cc}\p{Cf}\p{Cs}\p{Z}\p{DI}\u2800\u{1d159}]/gu;
const LINK = /https?:\/\/[^\s<>"'`\\\p{C}\p{DI}]+/giu;

const escaped = (character) =>
  `\\u${character.codePointAt(0).toString(16).padStart(4, "0")}`;

/** What somebody said, without characters that change the direction of others. */
export const plain = (text) => text.replace(STEERING, escaped);

/** A name with all that nobody sees written out: no two that differ look the same. */
export const nameOf = (name) => name.replace(UNSEEN, escaped);

/**
 * Text and links in their order: strings, and `{href}` for http and https alone.
 * What closes a sentence or a bracket around the link is no part of it.
 */
export function withLinks(text) {
  const parts = [];
  let end = 0;
  for (const { 0: found, index } of text.matchAll(LINK)) {
    let href = found.replace(/[.,;:!?*_]+$/u, "");
    if (href.endsWith(")") && !href.includes("(")) href = href.slice(0, -1);
    if (!URL.canParse(href)) continue;
    if (index > end) parts.push(text.slice(end, index));
    parts.push({ href });
    end = index + href.length;
  }
  if (end < text.length) parts.push(text.slice(end));
  return parts;
}

/** `clara and emil`, or `34 members` where they are more than *most*. */
export function several(names, most = 3) {
  if (names.length > most) return `${names.length} members`;
  const shown = names.map(nameOf).sort();
  const last = shown.pop();
  return shown.length ? `${shown.join(", ")} and ${last}` : last;
}

export const count = (number, one, many = `${one}s`) =>
  `${number < 1000 ? number : number.toLocaleString("en")} ${number === 1 ? one : many}`;

// By hand: the first use of `Intl` holds up the start of the page.
const DAYS = "Sunday Monday Tuesday Wednesday Thursday Friday Saturday".split(" ");
const MONTHS = `January February March April May June
  July August September October November December`.split(/\s+/);

/** `14:05` of an ISO time or milliseconds. */
export function clock(time) {
  const date = new Date(time);
  const twoDigits = (number) => String(number).padStart(2, "0");
  return `${twoDigits(date.getHours())}:${twoDigits(date.getMinutes())}`;
}

/** `Friday 18 December`, with the year if it is another one than now. */
export function day(time, now) {
  const date = new Date(time);
  const same = date.getFullYear() === new Date(now).getFullYear();
  const year = same ? "" : ` ${date.getFullYear()}`;
  return `${DAYS[date.getDay()]} ${date.getDate()} ${MONTHS[date.getMonth()]}${year}`;
}

/** `since 14:02`, or `since Friday, 14:02` when that was on another day. */
export function since(time, now) {
  const today = new Date(time).toDateString() === new Date(now).toDateString();
  return `since ${today ? "" : `${day(time, now)}, `}${clock(time)}`;
}

/** `4 min`: how long it is from *time* to *now*. */
export function duration(time, now) {
  const seconds = Math.max(0, (now - Date.parse(time)) / 1000);
  if (seconds < 60) return `${Math.floor(seconds)} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 86400) return `${Math.floor(seconds / 3600)} h`;
  return count(Math.floor(seconds / 86400), "day");
}

/** Whether *text* speaks to *nick*: the name as a word of its own. */
export function mentions(text, nick) {
  const [where, who] = [text.toLowerCase(), nick.toLowerCase()];
  const isWord = (character) => /[\p{L}\p{N}_-]/u.test(character ?? " ");
  for (let at = where.indexOf(who); who && at >= 0; at = where.indexOf(who, at + 1))
    if (!isWord(where[at - 1]) && !isWord(where[at + who.length])) return true;
  return false;
}

/** One of eight colours for a nick, the same on every screen. */
export function colour(nick) {
  let sum = 0;
  for (const character of nick) sum = (sum * 31 + character.codePointAt(0)) % 65521;
  return `c${sum % 8}`;
}
