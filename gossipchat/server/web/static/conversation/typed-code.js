/**
 * Tell whether the caret is in code, from the text before it.
 *
 * The rules are the node's, and `chat/model/typed_code.py` explains them. One table tests both.
 */

const FENCED_BLOCK =
  /(?<![^\n])(?: *|(?:[^`\n]|`{1,2}(?!`))+(?<= )(?=`+(?!`| +\S)[^\n]*\n))(?<fence>`{3,8})[^`\n]*(?![^\n]).*?(?:(?<closing>\k<fence>)[ \t\r]*(?![^\n])|$)/gs;
const COMMAND_BEFORE_FENCE = /^\s*\/[\p{L}\p{N}_]\S*(?: +[^\s`]+)? +(?=```)/u;
const INLINE_CODE = /(?<!`)(`{1,3})(?!`).{1,2000}?(?<!`)\1(?!`)/g;

/** @param {string} textBeforeCaret */
export function isInCodeBlock(textBeforeCaret) {
  const blocks = textBeforeCaret.replace(COMMAND_BEFORE_FENCE, "").matchAll(FENCED_BLOCK);
  return [...blocks].some(({ groups }) => !groups?.closing);
}

/** @param {string} textBeforeCaret */
export function isInCode(textBeforeCaret) {
  const line = textBeforeCaret.slice(textBeforeCaret.lastIndexOf("\n") + 1);
  return line.replace(INLINE_CODE, "").includes("`") || isInCodeBlock(textBeforeCaret);
}
