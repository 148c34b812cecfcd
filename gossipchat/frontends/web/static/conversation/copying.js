/** Copy selected messages with the markup that the page does not show. */

import { safeText } from "../ui/format.js";

/** @import { Message } from "../api/schema.js" */

/**
 * Copy a message as it was typed, if all of its text is selected or it merely has the focus.
 *
 * @param {ClipboardEvent & {currentTarget: Element}} event
 * @param {Message} message
 */
export function copySource(event, message) {
  const selection = getSelection();
  if (!message.text || event.target instanceof HTMLInputElement) return;
  if (selection && !selection.isCollapsed) {
    const selected = selectedText(selection.getRangeAt(0));
    /** @param {string} selector */
    const isExactly = (selector) =>
      event.currentTarget.querySelector(selector)?.textContent?.trim() === selected;
    // Someone who selects only code wants to run it, and a shell would act on the backticks.
    if (!isExactly(".message-text") || isExactly("code, .code-block")) return;
  }
  event.clipboardData?.setData("text/plain", safeText(message.text));
  event.preventDefault();
}

/**
 * Copy any other selection with the backticks of its inline code, as in "echo `date`".
 *
 * @param {ClipboardEvent} event
 */
function copyWithBackticks(event) {
  const selection = getSelection();
  const isInField = event.target instanceof Element && event.target.matches("input, textarea");
  if (event.defaultPrevented || isInField || !selection || selection.isCollapsed) return;
  const range = selection.getRangeAt(0);
  const codes = [...document.querySelectorAll("code[data-backticks]")].filter((code) =>
    isTextSelected(range, code),
  );
  if (codes.length === 0) return;
  event.preventDefault();
  const bare = codes[0].textContent?.trim();
  if (bare === selectedText(range)) {
    // A triple click also selects a line break, which would make a shell run the code at once.
    event.clipboardData?.setData("text/plain", bare);
    return;
  }

  // Only the browser knows where the selected blocks break lines, so it has to see the backticks.
  const added = codes.flatMap((code) => {
    const [opening, closing] = [0, 1].map(
      () => new Text(code.getAttribute("data-backticks") ?? ""),
    );
    if (code.contains(range.startContainer)) range.setStartBefore(code);
    if (code.contains(range.endContainer)) range.setEndAfter(code);
    code.prepend(opening);
    code.append(closing);
    return [opening, closing];
  });
  event.clipboardData?.setData("text/plain", selection.toString());
  for (const node of added) node.remove();
}

/**
 * Return a selection's text, without the toolbar that a triple click reaches across.
 *
 * @param {Range} range
 */
function selectedText(range) {
  const contents = range.cloneContents();
  for (const toolbar of contents.querySelectorAll(".message-toolbar")) toolbar.remove();
  return contents.textContent?.trim();
}

/** @type {(range: Range, code: Element) => boolean} */
function isTextSelected(range, { firstChild: text }) {
  return (
    text instanceof Text && range.isPointInRange(text, 0) && range.isPointInRange(text, text.length)
  );
}

document.addEventListener("copy", copyWithBackticks);
