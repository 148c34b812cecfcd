/**
 * Renders the spans into which the node has parsed a message (docs/reference/api.md).
 *
 * The text in a span is never interpreted. It becomes a text node.
 */

import { html } from "./preact.js";
import { nameOf, plain } from "./words.js";

const ELEMENTS = {
  bold: "strong",
  italic: "em",
  underline: "u",
  strikethrough: "s",
  code: "code",
  match: "mark",
  quote: "blockquote",
  item: "li",
};

const BLOCKS = ["code_block", "quote", "list", "item"];
const LINK_PROTOCOLS = ["http:", "https:", "mailto:"];

/** The color class for each IRC color. White, black and the grays have none. */
const IRC_COLORS = { 2: "c6", 3: "c5", 4: "red", 5: "c7", 6: "c0", 7: "c2", 8: "c3", 9: "c5", 10: "c1", 11: "c1", 12: "c6", 13: "c4" };

/** Characters of a search result that are shown before its first match, and in total. */
const EXCERPT_LEAD = 40;
const EXCERPT_LENGTH = 200;

export const renderSpans = (spans = []) => spans.map(renderSpan);

function renderSpan(span) {
  const content = span.children ? renderSpans(span.children) : plain(span.text ?? "");
  switch (span.type) {
    case "link":
      return renderLink(span, content);
    case "mention":
    case "here":
      return html`<bdi class="mention">${content}</bdi>`;
    case "color":
      return html`<span class=${IRC_COLORS[span.color]}>${content}</span>`;
    case "code_block":
      return html`<pre dir="ltr"><code>${content}</code></pre>`;
    case "list":
      if (typeof span.start === "number") return html`<ol start=${span.start}>${content}</ol>`;
      return html`<ul>${content}</ul>`;
    default:
      return span.type in ELEMENTS ? html`<${ELEMENTS[span.type]}>${content}<//>` : content;
  }
}

const normalized = (url) => (URL.canParse(url) ? new URL(url).href : null);

/** Render a link. If its text is not its URL, the URL is shown too. */
function renderLink({ url, children }, content) {
  const href = normalized(url);
  if (!href || !LINK_PROTOCOLS.includes(new URL(href).protocol)) return content;
  const text = textOf(children);
  const isBare = nameOf(text) === text && ["", "http://", "https://", "mailto:"].some((scheme) => normalized(scheme + text) === href);
  const link = html`<a href=${href} target="_blank" rel="noreferrer">${content}</a>`;
  return isBare ? link : [link, html`<span class="soft"> (${href})</span>`];
}

/** Flatten spans into `{text, isMatch}` pieces, with a space around each block. */
function pieces(spans, isMatch = false) {
  return spans.flatMap((span) => {
    const inner = span.children
      ? pieces(span.children, isMatch || span.type === "match")
      : [{ text: span.text ?? "", isMatch }];
    return BLOCKS.includes(span.type) ? [{ text: " " }, ...inner, { text: " " }] : inner;
  });
}

export const textOf = (spans = []) => pieces(spans).map(({ text }) => text).join("").trim();

/** Render the part of a search result that surrounds its first match. */
export function renderExcerpt(spans = []) {
  const all = pieces(spans);
  const leading = all.slice(0, Math.max(0, all.findIndex(({ isMatch }) => isMatch)));
  const lead = leading.map(({ text }) => text).join("");
  const shown = [plain(lead.length > EXCERPT_LEAD ? `…${lead.slice(-EXCERPT_LEAD)}` : lead)];
  let left = EXCERPT_LENGTH;
  for (const { text, isMatch } of all.slice(leading.length)) {
    if (left <= 0) break;
    const part = plain(text.slice(0, left));
    shown.push(isMatch ? html`<mark>${part}</mark>` : part);
    left -= text.length;
  }
  return shown;
}

/** Return the start of a message, and whether anything has been left out. */
export function truncate(spans = [], { characters, lines }) {
  let isTruncated = false;
  const cutText = (text) => {
    const kept = text.slice(0, characters).split("\n", lines);
    const shown = kept.join("\n");
    characters -= shown.length;
    lines -= kept.length - 1;
    isTruncated ||= shown.length < text.length;
    return shown;
  };
  const cut = (siblings) => {
    const kept = [];
    for (const span of siblings) {
      if (span.type === "item" || span.type === "code_block") lines -= 1;
      isTruncated ||= characters <= 0 || lines <= 0;
      if (isTruncated) break;
      kept.push(span.children ? { ...span, children: cut(span.children) } : { ...span, text: cutText(span.text ?? "") });
    }
    return kept;
  };
  return { spans: cut(spans), isTruncated };
}
