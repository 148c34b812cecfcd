/** A button that opens a menu, following the ARIA menu button pattern. */

import { html } from "../vendor/preact.js";
import { Icon } from "./icons.js";
import { Popover, usePopover } from "./popover.js";

/** @import { IconName } from "./icons.js" */

/**
 * A menu and its button. The children are `MenuItem`s and `hr` elements.
 *
 * @param {object} props
 * @param {string} props.label The accessible name of the button and the menu.
 * @param {IconName} [props.icon] The button's icon, unless it has `content`.
 * @param {unknown} [props.content] The content of a custom button.
 * @param {string} [props.class] The class of a custom button.
 * @param {unknown} [props.children]
 */
export function Menu({
  label,
  icon = "more",
  content,
  class: className = "icon-button",
  children,
}) {
  const { anchor, trigger, close } = usePopover();

  // This runs before an item's action, so a dialog that it opens returns the focus here.
  const focusButton = () => anchor?.focus();

  return html`
    <button type="button" class=${className} aria-haspopup="menu" aria-label=${label} title=${label} ...${trigger}>
      ${content ?? html`<${Icon} name=${icon} />`}
    </button>
    ${
      anchor &&
      html`<${Popover} anchor=${anchor} onClose=${close}>
      <div class="menu" role="menu" aria-label=${label} onClickCapture=${focusButton} onClick=${close} onKeyDown=${moveFocus}>
        ${children}
      </div>
    <//>`
    }
  `;
}

/**
 * @param {object} props
 * @param {() => unknown} props.onSelect
 * @param {IconName} [props.icon]
 * @param {string} [props.description]
 * @param {boolean} [props.isDanger]
 * @param {boolean} [props.isChecked] Makes the item one of several alternatives.
 * @param {unknown} [props.children]
 */
export function MenuItem({ onSelect, icon, description, isDanger, isChecked, children }) {
  return html`<button
    type="button"
    class="option ${isDanger ? "danger" : ""}"
    role=${isChecked === undefined ? "menuitem" : "menuitemradio"}
    aria-checked=${isChecked}
    tabindex="-1"
    onClick=${() => onSelect()}
  >
    ${icon && html`<${Icon} name=${icon} />`}
    <span class="grow">${children}${description && html`<small>${description}</small>`}</span>
    ${isChecked && html`<${Icon} name="check" />`}
  </button>`;
}

/** @param {KeyboardEvent & {currentTarget: HTMLElement}} event */
function moveFocus(event) {
  const items = [...event.currentTarget.querySelectorAll("button")];
  const current = items.indexOf(/** @type {HTMLButtonElement} */ (event.target));
  const next = { ArrowDown: current + 1, ArrowUp: current - 1, Home: 0, End: -1 }[event.key];
  if (next === undefined) return;
  event.preventDefault();
  items.at(next % items.length)?.focus();
}
