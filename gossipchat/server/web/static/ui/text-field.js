/** A labeled text input that is safe to use with an input method. */

import { html, useId } from "../vendor/preact.js";
import { Icon } from "./icons.js";

/** The `keyCode` of a key press that an input method has consumed. */
const IME_KEY_CODE = 229;

/**
 * Return whether a key press belongs to an input method, where Enter accepts a candidate,
 * Escape discards it and the arrows choose one. Safari ends the composition before it
 * reports the final Enter, which can then be recognized only by its key code.
 *
 * @param {KeyboardEvent} event
 */
export function isComposing(event) {
  return event.isComposing || event.keyCode === IME_KEY_CODE;
}

/**
 * A single-line input. Put it in a `form` to act on Enter. Other props, such as
 * `placeholder` and `autofocus`, are passed on to the element.
 *
 * @param {object} props
 * @param {string} props.label
 * @param {boolean} [props.isLabelHidden] Whether only screen readers get the label.
 * @param {string} props.value
 * @param {(value: string) => void} props.onValue
 * @param {(event: KeyboardEvent) => void} [props.onKeyDown] Never called while composing.
 * @param {unknown} [props.prefix] An icon or avatar to show inside the box.
 * @param {string} [props.hint]
 * @param {string | null} [props.error]
 * @param {string} [props.class]
 */
export function TextField(props) {
  const {
    label,
    isLabelHidden,
    value,
    onValue,
    onKeyDown,
    prefix,
    hint,
    error,
    class: className = "",
    ...attributes
  } = props;
  const id = useId();

  /** @param {KeyboardEvent} event */
  function handleKeyDown(event) {
    if (!isComposing(event)) onKeyDown?.(event);
    // Safari would submit the form with the Enter that accepted a candidate.
    else if (event.key === "Enter" && !event.isComposing) event.preventDefault();
  }

  return html`<div class="field ${className}">
    <label for=${id} class=${isLabelHidden ? "visually-hidden" : ""}>${label}</label>
    <div class="field-box">
      ${prefix}
      <input
        id=${id}
        type="text"
        autocomplete="off"
        value=${value}
        aria-invalid=${Boolean(error)}
        aria-describedby=${error || hint ? `${id}-note` : undefined}
        onInput=${(/** @type {{currentTarget: HTMLInputElement}} */ event) => onValue(event.currentTarget.value)}
        onKeyDown=${handleKeyDown}
        ...${attributes}
      />
    </div>
    ${error && html`<p id="${id}-note" class="error" role="alert">${error}</p>`}
    ${!error && hint && html`<p id="${id}-note" class="small dim">${hint}</p>`}
  </div>`;
}

/** @param {{label: string}} props The label is shown as the placeholder. */
export function SearchField(props) {
  const icon = html`<${Icon} name="search" class="dim" />`;
  return html`<${TextField} isLabelHidden placeholder=${props.label} prefix=${icon} ...${props} />`;
}
