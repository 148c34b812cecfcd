/** Moving the keyboard focus to the message box. */

import { isTouchScreen } from "../state/navigation.js";

export function focusComposer() {
  /** @type {HTMLElement | null} */ (document.querySelector(".composer textarea"))?.focus();
}

/** Focus the composer, except on a touch screen, where that would bring up the keyboard. */
export function offerComposer() {
  if (!isTouchScreen()) focusComposer();
}
