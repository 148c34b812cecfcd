/** Moving the keyboard focus to the message box. */

import { currentThread, isTouchScreen } from "../state/navigation.js";

/** Return the composer of the timeline or thread that the user is working in. */
export function currentComposer() {
  return document.querySelector(`.composer[data-thread="${currentThread.peek() ?? ""}"]`);
}

export function focusComposer() {
  currentComposer()?.querySelector("textarea")?.focus();
}

/** Focus the composer, except on a touch screen, where that would bring up the keyboard. */
export function offerComposer() {
  if (!isTouchScreen()) focusComposer();
}
