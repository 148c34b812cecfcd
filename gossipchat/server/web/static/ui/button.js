/** Buttons. Both components pass any other props on to the element. */

import { html } from "../vendor/preact.js";
import { Icon } from "./icons.js";

/** @import { IconName } from "./icons.js" */

/** @param {{variant?: "primary" | "danger", icon?: IconName, class?: string, children?: unknown}} props */
export function Button({ variant, icon, class: className = "", children, ...attributes }) {
  return html`<button type="button" class="button ${variant ?? ""} ${className}" ...${attributes}>
    ${icon && html`<${Icon} name=${icon} />`}${children}
  </button>`;
}

/** @param {{icon: IconName, label: string, class?: string}} props */
export function IconButton({ icon, label, class: className = "", ...attributes }) {
  return html`<button type="button" class="icon-button ${className}" aria-label=${label} title=${label} ...${attributes}>
    <${Icon} name=${icon} />
  </button>`;
}
