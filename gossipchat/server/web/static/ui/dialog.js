/** Modal dialogs. The browser's `dialog` element traps the focus and restores it. */

import { html, signal, useId, useLayoutEffect, useRef } from "../vendor/preact.js";
import { Button, IconButton } from "./button.js";
import { isComposing } from "./text-field.js";

/** @typedef {{key: number, component: Function, props: object}} OpenDialog */

/** The open dialogs, with the topmost last. */
export const openDialogs = signal(/** @type {OpenDialog[]} */ ([]));

let lastKey = 0;

/** The banner for dialogs that cover the whole page, and with it the page's own banner. */
const pageBanner = signal(/** @type {unknown} */ (null));

/**
 * Open a dialog above any others. The component receives `props` and an `onClose`
 * function, and must render a `Dialog`.
 *
 * @param {Function} component
 * @param {object} [props]
 */
export function openDialog(component, props = {}) {
  lastKey += 1;
  openDialogs.value = [...openDialogs.value, { key: lastKey, component, props }];
}

export function closeAllDialogs() {
  openDialogs.value = [];
}

/**
 * Close all but the lowest dialogs, as Escape would. Each can then cancel what it was doing.
 *
 * @param {number} count
 */
export function closeDialogsAbove(count) {
  const keys = openDialogs
    .peek()
    .slice(count)
    .map(({ key }) => key);
  const above = [...document.querySelectorAll("dialog")].slice(count);
  for (const dialog of above.reverse()) dialog.dispatchEvent(new Event("close"));
  // The sign-in page renders no dialogs.
  openDialogs.value = openDialogs.peek().filter(({ key }) => !keys.includes(key));
}

/**
 * Ask the user to confirm an action, which is shown as destructive unless `variant` says otherwise.
 *
 * @param {{title: unknown, body: unknown, action: string, variant?: "danger" | "primary"}} question
 * @returns {Promise<boolean>}
 */
export function confirmAction(question) {
  return new Promise((resolve) => openDialog(Confirmation, { ...question, resolve }));
}

/**
 * Renders the open dialogs.
 *
 * @param {{banner: unknown, onFocusLost: () => void}} props `onFocusLost` is called if the last dialog closes and
 *   the control that opened it no longer exists.
 */
export function DialogHost({ banner, onFocusLost }) {
  useLayoutEffect(() => {
    pageBanner.value = banner;
  }, [Boolean(banner)]);
  const count = openDialogs.value.length;
  const previousCount = useRef(0);
  useLayoutEffect(() => {
    if (count < previousCount.current && !recoverFocus()) onFocusLost();
    previousCount.current = count;
  }, [count]);

  return openDialogs.value.map(({ key, component, props }) => {
    const onClose = () => {
      openDialogs.value = openDialogs.value.filter((dialog) => dialog.key !== key);
    };
    return html`<${component} key=${key} ...${props} onClose=${onClose} />`;
  });
}

/**
 * The frame of a dialog. Wrap ordinary content in `.dialog-body`. The class `large` fills
 * a phone's screen. The element with `autofocus` gets the focus.
 *
 * @param {{title: unknown, subtitle?: unknown, class?: string, onClose: () => void, children?: unknown}} props
 */
export function Dialog({ title, subtitle, class: className = "", onClose, children }) {
  const ref = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const titleId = useId();

  useLayoutEffect(() => {
    const dialog = ref.current;
    if (!dialog) return undefined;
    dialog.showModal();
    // The focused control can disappear, for example along with a person who has been removed.
    const observer = new MutationObserver(recoverFocus);
    observer.observe(dialog, { childList: true, subtree: true });
    return () => {
      observer.disconnect();
      dialog.close();
    };
  }, []);

  /** @param {MouseEvent} event */
  function closeOnBackdrop(event) {
    if (event.target === ref.current) onClose();
  }

  /** @param {KeyboardEvent} event */
  function keepOpenWhileComposing(event) {
    if (event.key === "Escape" && isComposing(event)) event.preventDefault();
  }

  return html`<dialog
    ref=${ref}
    class="dialog ${className}"
    tabindex="-1"
    aria-labelledby=${titleId}
    onClose=${onClose}
    onMouseDown=${closeOnBackdrop}
    onKeyDown=${keepOpenWhileComposing}
  >
    <div class="dialog-header">
      <h2 id=${titleId}>${title}</h2>
      <span class="grow dim truncate">${subtitle}</span>
      <${IconButton} icon="close" label="Close" onClick=${onClose} />
    </div>
    ${className.split(" ").includes("large") && pageBanner.value}
    ${children}
  </dialog>`;
}

/** @param {{onCancel: () => void}} props Other props describe the primary button. */
export function DialogActions({ onCancel, ...primary }) {
  return html`<div class="dialog-actions">
    <${Button} onClick=${onCancel}>Cancel<//>
    <${Button} variant="primary" ...${primary} />
  </div>`;
}

/** If nothing has the focus, give it to the topmost dialog. Return whether anything has it now. */
function recoverFocus() {
  if (document.activeElement !== document.body) return true;
  const topmost = [...document.querySelectorAll("dialog")].findLast(({ open }) => open);
  topmost?.focus();
  return topmost !== undefined;
}

/** @param {{title: unknown, body: unknown, action: string, variant?: "danger" | "primary", resolve: (answer: boolean) => void, onClose: () => void}} props */
function Confirmation({ title, body, action, variant = "danger", resolve, onClose }) {
  /** @param {boolean} isConfirmed */
  function answer(isConfirmed) {
    resolve(isConfirmed);
    onClose();
  }

  return html`<${Dialog} title=${title} onClose=${() => answer(false)}>
    <div class="dialog-body stack">
      <div>${body}</div>
      <div class="dialog-actions">
        <${Button} autofocus onClick=${() => answer(false)}>Cancel<//>
        <${Button} variant=${variant} onClick=${() => answer(true)}>${action}<//>
      </div>
    </div>
  <//>`;
}
