/**
 * Render the spans into which the node has parsed a message (chat/model/spans.py).
 *
 * The text in a span is never interpreted. It becomes a text node. The attributes `data-replaces`
 * and `data-omits` tell `copying.js` where the page differs from what was typed.
 */

import { greeting } from "../api/client.js";
import { IconButton } from "../ui/button.js";
import { safeName, safeText } from "../ui/format.js";
import { Icon } from "../ui/icons.js";
import { copyText } from "../ui/toast.js";
import { html, useState } from "../vendor/preact.js";

/** @import { Hyperlink, Message } from "../api/schema.js" */
/** @typedef {NonNullable<Message["spans"]>[number]} Span */

/** @type {Record<string, string>} */
const ELEMENTS = {
  bold: "strong",
  underline: "u",
  strikethrough: "s",
  match: "mark",
  quote: "blockquote",
  list: "ul",
};

export const MESSAGE_LINK_PREFIX = "gossipchat://message/";

const ALERT_PARTS = ["card", "heading", "field", "footnote"];
const BLOCK_TYPES = ["code_block", "quote", "list", "item", ...ALERT_PARTS];
const LINK_PROTOCOLS = ["http:", "https:", "mailto:"];

/**
 * The hue of each IRC color. White, black and the grays are shown as ordinary text.
 *
 * @type {Record<number, number>}
 */
const IRC_HUES = {
  2: 225,
  3: 130,
  4: 0,
  5: 15,
  6: 285,
  7: 30,
  8: 50,
  9: 110,
  10: 180,
  11: 190,
  12: 215,
  13: 320,
};

/** Characters of an excerpt that are shown before its first match, and in total. */
const EXCERPT_LEAD = 40;
const EXCERPT_LENGTH = 240;

/** The fraction of the remaining space in a message's preview that a code block may use. */
const CODE_BLOCK_SHARE = 0.75;

const COPIED_FEEDBACK_MS = 2000;

/**
 * @param {Span[]} spans
 * @param {{isAlert?: boolean}} [options] An alert has many links, so they show only their hosts.
 * @returns {unknown[]}
 */
export function renderSpans(spans, options = {}) {
  /** @type {unknown[]} */
  const rendered = [];
  /** @type {unknown[]} Adjacent fields share a grid. */
  let fields = [];
  for (const [index, span] of withoutBackticks(spans).entries()) {
    const isField = span.type === "field";
    (isField ? fields : rendered).push(renderSpan(span, options));
    if (!isField || spans[index + 1]?.type === "field") continue;
    rendered.push(html`<div class="alert-fields">${fields}</div>`);
    fields = [];
  }
  return rendered;
}

/**
 * Return the text of some spans without formatting.
 *
 * @param {Span[]} spans
 */
export function plainText(spans) {
  return flatten(spans)
    .map(({ text }) => text)
    .join("")
    .trim();
}

/**
 * Render a short excerpt without formatting or links, around the first search match.
 *
 * @param {Span[]} spans
 */
export function renderExcerpt(spans) {
  const pieces = flatten(spans);
  const firstMatch = Math.max(
    0,
    pieces.findIndex(({ isMatch }) => isMatch),
  );
  const lead = pieces
    .slice(0, firstMatch)
    .map(({ text }) => text)
    .join("");
  /** @type {unknown[]} */
  const excerpt = [
    safeText(lead.length > EXCERPT_LEAD ? `…${[...lead].slice(-EXCERPT_LEAD).join("")}` : lead),
  ];
  let remaining = EXCERPT_LENGTH;
  for (const { text, isMatch } of pieces.slice(firstMatch)) {
    if (remaining <= 0) break;
    const shown = safeText(cutText(text, remaining));
    excerpt.push(isMatch ? html`<mark>${shown}</mark>` : shown);
    remaining -= text.length;
  }
  return excerpt;
}

/**
 * Return the start of a long message, so that it cannot fill the screen or stall the page.
 *
 * A long code block is truncated separately, so that the text after it stays visible.
 * `isTruncated` does not cover such a block, because the block has its own button.
 *
 * @param {Span[]} spans
 * @param {{characters: number, lines: number}} limits
 */
export function truncateSpans(spans, limits) {
  let { characters, lines } = limits;
  let isTruncated = false;

  /**
   * @param {string} text
   * @param {number} share The fraction of the remaining space that the text may use.
   */
  function take(text, share) {
    const fittingText = cutText(text, Math.ceil(characters * share));
    const fittingLines = fittingText.split("\n", Math.ceil(lines * share));
    const result = fittingLines.join("\n");
    characters -= result.length;
    lines -= fittingLines.length - 1;
    return result;
  }

  /** @param {Span & {text: string}} span */
  function truncateText(span) {
    if (span.type === "code_block") {
      return { ...span, text: take(span.text, CODE_BLOCK_SHARE), fullText: span.text };
    }
    const text = take(span.text, 1);
    isTruncated ||= text.length < span.text.length;
    return { ...span, text };
  }

  /** @type {(siblings: Span[]) => any[]} */
  function truncateAll(siblings) {
    const result = [];
    for (const span of siblings) {
      if (BLOCK_TYPES.includes(span.type)) lines -= 1;
      isTruncated ||= characters <= 0 || lines <= 0;
      if (isTruncated) break;
      if ("children" in span) result.push({ ...span, children: truncateAll(span.children) });
      else result.push(truncateText(span));
    }
    return result;
  }

  return { spans: /** @type {Span[]} */ (truncateAll(spans)), isTruncated };
}

/**
 * Hide the backticks around each inline code. The node leaves them in the neighboring text,
 * because a shell could need them, and `copying.js` restores them.
 *
 * @param {Span[]} spans
 * @returns {Span[]}
 */
function withoutBackticks(spans) {
  const result = spans.map((span) => ({ ...span }));
  for (const [index, span] of result.entries()) {
    const before = result[index - 1];
    const after = result[index + 1];
    if (span.type !== "code" || before?.type !== "text") continue;
    const backticks = before.text.match(/``?$/)?.[0];
    const isClosed = after?.type === "text" && after.text.startsWith(backticks ?? "");
    // A preview can end inside the code.
    if (!backticks || (after && !isClosed)) continue;
    before.text = before.text.slice(0, -backticks.length);
    if (isClosed) after.text = after.text.slice(backticks.length);
  }
  return result;
}

/**
 * Render italics. Any markers around them stay, since they could belong to a glob or a name.
 *
 * @param {Span[]} children
 * @param {{isAlert?: boolean}} options
 */
function renderItalic(children, options) {
  const inner = children.map((span) => ({ ...span }));
  const first = inner[0];
  const last = inner.at(-1);
  const marker = first?.type === "text" && first.text.startsWith("_") ? "_" : "*";
  const isOpened = first?.type === "text" && first.text.startsWith(marker);
  const isClosed = last?.type === "text" && last.text.endsWith(marker);
  if (!isOpened || !isClosed || plainText(inner).length < 3) {
    return html`<em>${renderSpans(children, options)}</em>`;
  }
  first.text = first.text.slice(1);
  last.text = last.text.slice(0, -1);
  const delimiter = () => html`<span class="delimiter">${marker}</span>`;
  return html`<em>${delimiter()}${renderSpans(inner, options)}${delimiter()}</em>`;
}

/**
 * @param {Span & {fullText?: string}} span
 * @param {{isAlert?: boolean}} options
 */
function renderSpan(span, options) {
  if (span.type === "italic") return renderItalic(span.children, options);
  const content = "children" in span ? renderSpans(span.children, options) : safeText(span.text);
  switch (span.type) {
    case "link":
      return renderLink(span, content, options);
    case "mention":
      return html`<bdi class="mention ${span.person === greeting.peek()?.person ? "of-you" : ""}">${content}</bdi>`;
    case "here":
      return html`<bdi class="mention of-you">${content}</bdi>`;
    case "color":
      if (!(span.color in IRC_HUES)) return content;
      return html`<span class="irc-color" style=${{ "--hue": IRC_HUES[span.color] }}>${content}</span>`;
    case "code":
      return html`<code>${content}</code>`;
    case "code_block":
      return html`<${CodeBlock} label=${span.language} preview=${span.text} fullText=${span.fullText ?? span.text} />`;
    case "item":
      // The browser's own numbering would differ from what was typed, and cannot be copied.
      return html`<li><span class="list-marker">${`${span.marker} `}</span><div>${content}</div></li>`;
    case "card":
      return html`<div class="alert-card ${span.severity}" role="group" aria-label=${span.severity === "none" ? null : `Severity: ${span.severity}`}>${content}</div>`;
    case "heading":
    case "field":
    case "footnote":
      return html`<div class="alert-${span.type}">${content}</div>`;
    default:
      return span.type in ELEMENTS ? html`<${ELEMENTS[span.type]}>${content}<//>` : content;
  }
}

/** @param {{label?: string, preview: string, fullText: string}} props */
function CodeBlock({ label, preview, fullText }) {
  const [isCopied, setCopied] = useState(false);
  const [isExpanded, setExpanded] = useState(false);
  const isTruncated = !isExpanded && preview.length < fullText.length;

  async function copy() {
    // Hidden control characters must not reach a terminal that the user pastes into.
    setCopied(await copyText(safeText(fullText)));
    setTimeout(() => setCopied(false), COPIED_FEEDBACK_MS);
  }

  return html`<div class="code-block" dir="ltr">
    ${label && html`<div class="code-label" data-replaces=${label}>${safeName(label)}</div>`}
    <pre tabindex="0" data-omits=${isTruncated ? fullText.slice(preview.length) : undefined}>${safeText(isTruncated ? preview : fullText)}</pre>
    <${IconButton} icon=${isCopied ? "check" : "copy"} label=${isCopied ? "Copied" : "Copy code"} onClick=${copy} />
    ${isTruncated && html`<button type="button" class="link show-all-code" data-replaces="" onClick=${() => setExpanded(true)}>Show all code</button>`}
  </div>`;
}

/**
 * Render a link. If its text is not its address, the address is shown too.
 *
 * @param {Hyperlink} link
 * @param {unknown} content
 * @param {{isAlert?: boolean}} options
 */
function renderLink({ url, children }, content, { isAlert }) {
  if (url.startsWith(MESSAGE_LINK_PREFIX)) {
    // A browser cannot open this address, so `links.js` handles the click.
    const isBare = plainText(children) === url;
    return html`<button type="button" class="link message-link" title=${url} value=${url} data-replaces=${isBare ? url : undefined} data-omits=${isBare ? undefined : `](${url})`}>
      <${Icon} name="link" />${isBare ? "Link to a message" : content}
    </button>`;
  }
  const href = normalizeUrl(url);
  if (!href || !LINK_PROTOCOLS.includes(new URL(href).protocol)) return content;
  const text = plainText(children);
  const namesItsTarget = ["", "http://", "https://", "mailto:"].some(
    (scheme) => normalizeUrl(scheme + text) === href,
  );
  const isTypedOut = isAlert || url === text || url === `https://${text}`;
  const link = html`<a class="link" href=${href} target="_blank" rel="noreferrer" data-omits=${isTypedOut ? undefined : `](${url})`}>${content}</a>`;
  return namesItsTarget && safeName(text) === text
    ? link
    : html`${link}<span data-replaces=""> <bdi class="dim link-address">(${(isAlert && new URL(href).host) || href})</bdi></span>`;
}

/** @param {string} url */
const normalizeUrl = (url) => (URL.canParse(url) ? new URL(url).href : null);

/**
 * Shorten text without splitting a surrogate pair.
 *
 * @param {string} text
 * @param {number} length
 */
const cutText = (text, length) => text.slice(0, length).replace(/\p{Cs}$/u, "");

/**
 * Flatten spans into pieces of text, with a space around each block.
 *
 * @param {Span[]} spans
 * @returns {Array<{text: string, isMatch: boolean}>}
 */
function flatten(spans, isMatch = false) {
  const space = { text: " ", isMatch: false };
  return spans.flatMap((span) => {
    const pieces =
      "children" in span
        ? flatten(span.children, isMatch || span.type === "match")
        : [{ text: span.text, isMatch }];
    if (span.type === "item") pieces.unshift({ text: `${span.marker} `, isMatch });
    return BLOCK_TYPES.includes(span.type) ? [space, ...pieces, space] : pieces;
  });
}
