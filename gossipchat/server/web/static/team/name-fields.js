/** The fields for a new person's name and nick. */

import { TextField } from "../ui/text-field.js";
import { html } from "../vendor/preact.js";

/**
 * @param {object} props Other props are passed on to the `TextField`.
 * @param {string} props.value
 * @param {(value: string) => void} props.onValue
 */
export function NickField(props) {
  return html`<${TextField}
    label="Nick"
    autocapitalize="off"
    spellcheck=${false}
    prefix=${html`<span class="dim">@</span>`}
    hint="Used for mentions. Unique, and without spaces."
    ...${props}
  />`;
}

/**
 * Return the text of a field without surrounding spaces, which `required` lets through.
 *
 * @param {string} text
 * @param {string} what What to ask for if it is blank, such as "a nick".
 */
export function requireText(text, what) {
  if (!text.trim()) throw new Error(`Enter ${what} first.`);
  return text.trim();
}
