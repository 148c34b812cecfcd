/** Small components and hooks that forms and panels share. */

import { html, useEffect, useRef, useState } from "../vendor/preact.js";
import { Button } from "./button.js";
import { Icon } from "./icons.js";
import { copyText, errorText } from "./toast.js";

/** @import { IconName } from "./icons.js" */

/** The width of the light border that a scanner needs around a QR code, in modules. */
const QUIET_ZONE = 4;

const COPIED_DURATION_MS = 2000;

/** Run the actions of a form, one at a time, and remember why the last one failed. */
export function useAction() {
  const [error, setError] = useState(/** @type {string | null} */ (null));
  const [isBusy, setBusy] = useState(false);
  const isRunning = useRef(false);

  /** @param {() => Promise<unknown>} action */
  async function run(action) {
    if (isRunning.current) return;
    isRunning.current = true;
    setError(null);
    setBusy(true);
    try {
      await action();
    } catch (failure) {
      setError(errorText(failure));
    } finally {
      isRunning.current = false;
      setBusy(false);
    }
  }

  /** @param {() => Promise<unknown>} action */
  const onSubmit = (action) => (/** @type {Event} */ event) => {
    event.preventDefault();
    run(action);
  };

  return { run, onSubmit, error, isBusy, clearError: () => setError(null) };
}

/**
 * Load data when a component appears.
 *
 * @template Value
 * @param {() => Promise<Value>} load
 * @param {number} [intervalMs] Reloads data that the node does not stream.
 */
export function useLoaded(load, intervalMs) {
  const [value, setValue] = useState(/** @type {Value | null} */ (null));
  const [error, setError] = useState(/** @type {string | null} */ (null));

  async function reload() {
    try {
      setValue(await load());
      setError(null);
    } catch (failure) {
      setError(errorText(failure));
    }
  }

  useEffect(() => {
    reload();
    const timer = intervalMs ? setInterval(reload, intervalMs) : undefined;
    return () => clearInterval(timer);
  }, []);

  return { value, setValue, error, reload };
}

/** Return a ref whose element gets the focus when it appears, as the next step of a task. */
export function useInitialFocus() {
  const ref = useRef(/** @type {HTMLElement | null} */ (null));
  useEffect(() => {
    /** @type {HTMLElement | null | undefined} */
    const control = ref.current?.querySelector("input, button");
    control?.focus();
  }, []);
  return ref;
}

/** @param {{text: string | null}} props */
export function ErrorMessage({ text }) {
  return text && html`<p class="error" role="alert">${text}</p>`;
}

/** @param {{icon?: IconName, isWarning?: boolean, children?: unknown}} props */
export function Note({ icon = "info", isWarning, children }) {
  return html`<p class="note ${isWarning ? "warning" : ""}">
    <${Icon} name=${icon} /><span>${children}</span>
  </p>`;
}

/**
 * A checkbox whose children are its label. Other props are passed on to the input.
 *
 * @param {{children?: unknown}} props
 */
export function Checkbox({ children, ...attributes }) {
  return html`<label class="choice-row"><input type="checkbox" ...${attributes} />${children}</label>`;
}

/** @param {{name: string, children?: unknown}} props */
export function Radio(props) {
  return html`<${Checkbox} type="radio" ...${props} />`;
}

/**
 * A large button with an explanation.
 *
 * @param {{icon: IconName, title: string, description: string, onClick: () => void}} props
 */
export function Choice({ icon, title, description, onClick }) {
  return html`<button type="button" class="choice" onClick=${onClick}>
    <span class="tile"><${Icon} name=${icon} /></span>
    <span class="grow"><b>${title}</b><span class="dim">${description}</span></span>
    <${Icon} name="right" class="dim" />
  </button>`;
}

/** @param {{text: string, label: string, variant?: "primary", class?: string}} props */
export function CopyButton({ text, label, ...attributes }) {
  const [isCopied, setCopied] = useState(false);

  async function copy() {
    setCopied(await copyText(text));
    setTimeout(() => setCopied(false), COPIED_DURATION_MS);
  }

  return html`<${Button} icon=${isCopied ? "check" : "copy"} onClick=${copy} ...${attributes}>
    ${isCopied ? "Copied" : label}
  <//>`;
}

/**
 * A QR code. It is dark on white in both themes, because some scanners need that.
 *
 * @param {{rows: string[], label: string}} props
 */
export function QrCode({ rows, label }) {
  const runs = rows.flatMap((row, y) =>
    [...row.matchAll(/1+/g)].map((run) => `M${run.index} ${y + 0.5}h${run[0].length}`),
  );
  const size = rows.length + 2 * QUIET_ZONE;
  const viewBox = `${-QUIET_ZONE} ${-QUIET_ZONE} ${size} ${size}`;
  return html`<svg class="qr-code" viewBox=${viewBox} role="img" aria-label=${label}>
    <path d=${runs.join("")} />
  </svg>`;
}
