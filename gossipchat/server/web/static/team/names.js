/** Derive a nick from a person's name. */

const MAX_NICK_LENGTH = 32;

/**
 * Return the first word of a name, without the characters that a nick cannot contain.
 *
 * @param {string} name
 */
export function suggestNick(name) {
  const [firstWord = ""] = name.normalize("NFC").match(/[\p{L}\p{N}][\p{L}\p{M}\p{N}_.'-]*/u) ?? [];
  return [...firstWord].slice(0, MAX_NICK_LENGTH).join("");
}
