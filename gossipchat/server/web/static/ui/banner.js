/** A strip below the header. `shell/banners.js` chooses the one that is shown. */

import { html } from "../vendor/preact.js";
import { IconButton } from "./button.js";
import { Icon } from "./icons.js";

/** @import { IconName } from "./icons.js" */

/**
 * @param {object} props
 * @param {IconName} props.icon
 * @param {boolean} [props.isInfo]
 * @param {string} [props.class]
 * @param {unknown} [props.actions]
 * @param {() => void} [props.onDismiss]
 * @param {unknown} [props.children]
 */
export function Banner({ icon, isInfo, class: className = "", actions, onDismiss, children }) {
  return html`<div class="banner ${isInfo ? "info" : ""} ${className}" role="status">
    <${Icon} name=${icon} class=${isInfo ? "ok" : "warn"} />
    <span class="grow banner-text">${children}</span>
    ${actions}
    ${onDismiss && html`<${IconButton} icon="close" label="Dismiss" onClick=${onDismiss} />`}
  </div>`;
}
