/**
 * Copy what was typed, although the page hides markers and adds captions and addresses.
 *
 * An element with `data-typed` has the source of its content. The visible text is located in that
 * source, and a selection is copied as the part of the source between its ends. Inside such an
 * element, `data-replaces` is the source of something that is shown differently, and `data-omits`
 * is source that follows an element and is not shown.
 */

import { safeText } from "../ui/format.js";

/** @import { Message } from "../api/schema.js" */

/**
 * A line of a text node, or an element that is selected only as a whole.
 *
 * @typedef {object} Piece
 * @property {Node} node
 * @property {number} offset Its position in the text node.
 * @property {number} start Its position in the source.
 * @property {number} end
 *
 * @typedef {{piece: Piece, start: number, end: number}} Part The selected part of a piece.
 */

/** The codes that the node turns into styles, in `chat/model/markup/control_codes.py`. */
const FORMATTING_CODES =
  // biome-ignore lint/suspicious/noControlCharactersInRegex: These codes are control characters.
  /\x03(?:\d\d?(?:,\d\d?)?)?|\x04(?:[\da-fA-F]{6}(?:,[\da-fA-F]{6})?)?|[\x02\x0f\x11\x16\x1d-\x1f]|\x1b(?:\[[\d;:]{0,40}m|\[[012]?K|\(B)/g;

/** The elements whose markers are hidden, and how to find those next to their text. */
const MARKED = "strong, em, s, code, a, .message-link, .mention, pre";
const OPENING_MARKER = /\S*$/;
const CLOSING_MARKER = /^\S*/;
const OPENING_FENCE = /`{3,}[^`\n]*\n?[ >]*$|$/;
const CLOSING_FENCE = /^(?:[\s>]*`{3,})?/;

/**
 * Return a message's text for the clipboard. No control character may reach a terminal from there.
 *
 * @param {string} text
 */
export const typedText = (text) =>
  safeText(text.replace(FORMATTING_CODES, "").replaceAll("\r\n", "\n"));

/**
 * Copy the message that has the focus, if no text is selected.
 *
 * @param {ClipboardEvent} event
 * @param {Message} message
 */
export function copyFocusedMessage(event, message) {
  if (message.text && !isInField(event) && getSelection()?.isCollapsed)
    setClipboard(event, typedText(message.text));
}

/** @param {ClipboardEvent} event */
function copySelection(event) {
  const selection = getSelection();
  if (isInField(event) || !selection || selection.isCollapsed) return;
  // Firefox splits a selection around whatever cannot be selected.
  const ranges = Array.from({ length: selection.rangeCount }, (_, index) =>
    selection.getRangeAt(index),
  );
  const selected = [...document.querySelectorAll("[data-typed]")]
    .filter((element) => ranges.some((range) => range.intersectsNode(element)))
    .map((element) => selectedRuns(element, ranges))
    .filter(({ runs }) => runs.length > 0);
  if (selected.length === 0) return;

  // Someone who selects only code wants to run it, and a shell would act on the backticks.
  const code = selected.length === 1 && onlyCode(selected[0].runs, selected[0].source);

  // Names and times between the messages are copied as the browser would copy them.
  const lines = selected.flatMap(({ element, runs, pieces, source }, index) => [
    textBetween(selected[index - 1]?.element, element, ranges),
    ...(code ? [code] : runs.map((run) => sourceOfRun(run, pieces, source))),
  ]);
  selection.removeAllRanges();
  for (const range of ranges) selection.addRange(range);
  setClipboard(event, lines.filter(Boolean).join("\n"));
}

/**
 * Return the selected text between two elements. This replaces the selection, because only the
 * text of a selection has the page's line breaks and omits what cannot be selected.
 *
 * @param {Element | undefined} previous
 * @param {Element} next
 * @param {Range[]} ranges
 */
function textBetween(previous, next, ranges) {
  const between = ranges[0].cloneRange();
  if (previous) between.setStartAfter(previous);
  between.setEndBefore(next);
  const selection = /** @type {Selection} */ (getSelection());
  selection.removeAllRanges();
  selection.addRange(between);
  return selection.toString().trim();
}

/**
 * @param {Element} element
 * @param {Range[]} ranges
 */
function selectedRuns(element, ranges) {
  const source = typedText(element.getAttribute("data-typed") ?? "");
  const pieces = locatePieces(element, source);
  const parts = pieces.flatMap((piece) => ranges.flatMap((range) => selectedPart(piece, range)));
  return { element, source, pieces, runs: adjacentRuns(parts, pieces) };
}

/**
 * Return the selected source if it is all inside one piece of code, or else null.
 *
 * @param {Part[][]} runs
 * @param {string} source
 */
function onlyCode([run, ...others], source) {
  const first = run[0];
  const last = run[run.length - 1];
  const isInside = enclosing(first.piece, "code, pre")?.contains(last.piece.node);
  return isInside && others.length === 0 ? source.slice(first.start, last.end) : null;
}

/**
 * Find each line of the visible text in the source. Whatever lies between them is hidden.
 *
 * @param {Element} root
 * @param {string} source
 */
function locatePieces(root, source) {
  /** @type {Piece[]} */
  const pieces = [];
  let position = 0;

  /** @type {(text: string, node?: Node) => void} */
  function locate(text, node) {
    // Each line is located by itself, because its indentation or `>` may be hidden.
    for (const { 0: line, index: offset } of text.matchAll(/[^\n]+|\n/g)) {
      const start = source.indexOf(line, position);
      if (start < 0) continue;
      position = start + line.length;
      if (node && line !== "\n") pieces.push({ node, offset, start, end: position });
    }
  }

  /** @param {Node} node */
  function visit(node) {
    if (node instanceof Text) locate(node.data, node);
    if (!(node instanceof HTMLElement)) return;
    const { replaces, omits = "" } = node.dataset;
    if (replaces !== undefined) locate(replaces, node.matches(MARKED) ? node : undefined);
    else if (node.matches(".mention")) locate(typedMention(node, source.slice(position)), node);
    else node.childNodes.forEach(visit);
    locate(safeText(omits));
  }

  root.childNodes.forEach(visit);
  return pieces;
}

/**
 * Return a mention as it was typed. The page shows the person's current nick.
 *
 * @param {Element} mention
 * @param {string} source The source from the end of the previous piece.
 */
function typedMention({ textContent: shown }, source) {
  const [word = ""] = source.match(/[@＠][\p{L}\p{N}\p{M}]*(?:[-_.~|^][\p{L}\p{N}]+)*/u) ?? [];
  return shown && source.startsWith(shown, source.indexOf(word)) ? shown : word;
}

/**
 * @param {Piece} piece
 * @param {Range} range
 * @returns {Part[]}
 */
function selectedPart(piece, range) {
  const { node, offset } = piece;
  if (!range.intersectsNode(node)) return [];
  let { start, end } = piece;
  const origin = start - offset;
  // A mention is as long as its source unless the person has a new nick.
  const isExact = node instanceof Text || node.textContent?.length === end - start;
  const text = node instanceof Text ? node : node.firstChild;
  if (isExact && text === range.startContainer) start = Math.max(start, origin + range.startOffset);
  if (isExact && text === range.endContainer) end = Math.min(end, origin + range.endOffset);
  return start < end ? [{ piece, start, end }] : [];
}

/**
 * Group the parts that no unselected text separates. Only Firefox can select several such runs.
 *
 * @param {Part[]} parts
 * @param {Piece[]} pieces
 */
function adjacentRuns(parts, pieces) {
  /** @type {Part[][]} */
  const runs = [];
  const successors = new Map(pieces.map((piece, index) => [piece, pieces[index + 1]]));
  for (const [index, part] of parts.entries()) {
    const previous = parts[index - 1];
    const isAdjacent =
      previous &&
      previous.end === previous.piece.end &&
      part.start === part.piece.start &&
      successors.get(previous.piece) === part.piece;
    if (!isAdjacent) runs.push([]);
    runs[runs.length - 1].push(part);
  }
  return runs;
}

/**
 * Return the source of some adjacent parts, with the markers that belong to them.
 *
 * @param {Part[]} run
 * @param {Piece[]} pieces
 * @param {string} source
 */
function sourceOfRun(run, pieces, source) {
  const first = run[0];
  const last = run[run.length - 1];
  const text = source.slice(first.start, last.end);
  const previous = pieces[pieces.indexOf(first.piece) - 1];
  const next = pieces[pieces.indexOf(last.piece) + 1];
  const startsPiece = first.start === first.piece.start;
  const endsPiece = last.end === last.piece.end;
  const hiddenBefore = startsPiece ? source.slice(previous?.end ?? 0, first.start) : "";
  const hiddenAfter = endsPiece ? source.slice(last.end, next?.start) : "";
  if (startsPiece && endsPiece && !previous && !next) return source;

  /** @type {(piece: Piece) => Element | undefined} */
  function whollySelected(piece) {
    const element = enclosing(piece, MARKED);
    const inside = pieces.filter(({ node }) => element?.contains(node));
    const isWhole = inside.every(({ start, end }) => start >= first.start && end <= last.end);
    return isWhole ? element : undefined;
  }

  const opened = whollySelected(first.piece);
  const closed = whollySelected(last.piece);
  const startsLine = startsPiece && (!previous || hiddenBefore.includes("\n"));
  const endsLine = text.includes("\n") || (endsPiece && (!next || hiddenAfter.includes("\n")));
  let opening = opened ? hiddenBefore.match(OPENING_MARKER)?.[0] : "";
  if (opened?.matches("pre")) opening = hiddenBefore.match(OPENING_FENCE)?.[0];
  // A whole line includes its hidden `>` or indentation.
  else if (startsLine && endsLine) opening = hiddenBefore.slice(hiddenBefore.lastIndexOf("\n") + 1);
  const closingPattern = closed?.matches("pre") ? CLOSING_FENCE : CLOSING_MARKER;
  const closing = closed ? hiddenAfter.match(closingPattern)?.[0] : "";
  return `${opening}${text}${closing}`;
}

/** @type {(piece: Piece, selector: string) => Element | undefined} */
function enclosing({ node }, selector) {
  return (node instanceof Element ? node : node.parentElement)?.closest(selector) ?? undefined;
}

/** @param {Event} event */
function isInField({ target }) {
  return target instanceof Element && target.matches("input, textarea");
}

/** @type {(event: ClipboardEvent, text: string) => void} */
function setClipboard(event, text) {
  event.clipboardData?.setData("text/plain", text);
  event.preventDefault();
}

document.addEventListener("copy", copySelection);
