/** Brief notices about the outcome of an action. */

import { RequestError } from "../api/connection.js";
import { html, signal, useLayoutEffect, useRef } from "../vendor/preact.js";
import { IconButton } from "./button.js";
import { safeText } from "./format.js";

const TOAST_DURATION_MS = 8000;

const toast = signal(/** @type {{text: string} | null} */ (null));

/** @param {string} text */
export function showToast(text) {
  toast.value = { text };
}

/**
 * Show why an action failed. Use it as in `request(...).catch(showError)`.
 *
 * @param {unknown} error
 */
export function showError(error) {
  showToast(errorText(error));
}

/**
 * Return an error's message as a sentence. The node's messages start in lowercase.
 *
 * @param {unknown} error
 */
export function errorText(error) {
  const text = safeText(error instanceof Error ? error.message : String(error));
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/**
 * Copy text to the clipboard, and return whether that worked.
 *
 * @param {string} text
 */
export async function copyText(text) {
  try {
    await navigator.clipboard.writeText(text);
    return true;
  } catch {
    showToast("Couldn’t copy. Select the text and copy it instead.");
    return false;
  }
}

export function ToastHost() {
  const ref = useRef(/** @type {HTMLElement | null} */ (null));
  const current = toast.value;
  const dismiss = () => (toast.value = null);

  useLayoutEffect(() => {
    if (!current) return undefined;
    ref.current?.showPopover(); // Only a popover can appear above a modal dialog.
    const timer = setTimeout(dismiss, TOAST_DURATION_MS);
    return () => clearTimeout(timer);
  }, [current]);

  if (!current) return null;
  return html`<div ref=${ref} popover="manual" class="popover toast" role="alert">
    <span>${current.text}</span>
    <${IconButton} icon="close" label="Dismiss" onClick=${dismiss} />
  </div>`;
}

/**
 * Show why a request failed that is repeated after a reconnection anyway. A lost
 * connection is not reported, because it has a banner of its own.
 *
 * @param {unknown} error
 */
export function showBackgroundError(error) {
  if (!(error instanceof RequestError && error.kind === "lost")) showError(error);
}
