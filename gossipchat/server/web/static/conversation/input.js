/** The user's last input, which is the only proof that anyone is looking at the page. */

import { conversations } from "../state/conversations.js";
import { newestArrival } from "./messages.js";

/**
 * Getting the focus and scrolling are not among these, because they also happen with nobody there.
 * A screen reader may send only clicks, and dictation only `input`.
 */
const INPUT_EVENTS = [
  "keydown",
  "keyup",
  "input",
  "click",
  "pointerdown",
  "pointerup",
  "touchmove",
  "wheel",
];

/** How long the page may take to show what an input has asked for. */
const MAX_RESPONSE_TIME_MS = 5000;

/** Opening the page is not input, because browsers also restore and reload pages by themselves. */
let lastInput = { at: 0, newest: 0 };

let pointerPosition = "";

/** @type {Set<() => void>} */
const listeners = new Set();

/**
 * Call a function at each input, before the input takes effect.
 *
 * @param {() => void} listener
 */
export const onInput = (listener) => listeners.add(listener);

/** @param {number} [selected] The arrival number of a message that the input has selected. */
export function recordInput(selected = 0) {
  // Unlike `performance.now()`, this clock always advances while the device is asleep.
  lastInput = { at: Date.now(), newest: Math.max(selected, newestKnown()) };
  for (const listener of listeners) listener();
}

/** Describe the last input, as fields of a `read` request. */
export function describeLastInput() {
  // The clock may have been set back.
  return { idle_ms: Math.abs(Date.now() - lastInput.at), newest_at_input: lastInput.newest };
}

/** Return whether a change on the page can be the result of input. */
export const followsInput = () => describeLastInput().idle_ms <= MAX_RESPONSE_TIME_MS;

function newestKnown() {
  return Math.max(newestArrival(), ...conversations.values().map(({ newest }) => newest));
}

const options = { capture: true, passive: true };
for (const type of INPUT_EVENTS) addEventListener(type, () => recordInput(), options);

// Some browsers also report a move when the page changes under a pointer that is at rest.
addEventListener(
  "pointermove",
  ({ screenX, screenY }) => {
    const previous = pointerPosition;
    pointerPosition = `${screenX} ${screenY}`;
    if (previous && previous !== pointerPosition) recordInput();
  },
  options,
);
