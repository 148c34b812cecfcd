/**
 * Tell whether the caret is in code, from the text before it.
 *
 * The rules for fences are the node's (`chat/model/markup/markdown.py`). The terminal has the
 * same functions, in `apps/tui/full_screen/typed_code.py`.
 */

const CLOSED_BLOCK = /^ *(`{3,8})[^`\n]*\n[\s\S]*?\1 *$/gm;
const OPENING_FENCE = /^ *`{3,8}[^`\n]*$/m;
const CLOSED_INLINE_CODE = /(?<!`)(`{1,3})(?!`).+?(?<!`)\1(?!`)/g;

/** @param {string} textBeforeCaret */
export function isInCodeBlock(textBeforeCaret) {
  return OPENING_FENCE.test(textBeforeCaret.replace(CLOSED_BLOCK, ""));
}

/** @param {string} textBeforeCaret */
export function isInCode(textBeforeCaret) {
  const line = textBeforeCaret.slice(textBeforeCaret.lastIndexOf("\n") + 1);
  return line.replace(CLOSED_INLINE_CODE, "").includes("`") || isInCodeBlock(textBeforeCaret);
}
