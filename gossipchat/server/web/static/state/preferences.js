/** Settings that belong to this browser, whoever is signed in. */

import { effect, signal } from "../vendor/preact.js";

/**
 * Create a signal whose value persists, and is shared with other tabs.
 *
 * @template Value
 * @param {string} name
 * @param {Value} defaultValue
 */
export function preference(name, defaultValue) {
  const key = `preference ${name}`;
  /** @returns {Value} */
  const read = () => JSON.parse(localStorage.getItem(key) ?? "null") ?? defaultValue;
  const setting = signal(read());
  effect(() => {
    if (setting.value !== read()) localStorage.setItem(key, JSON.stringify(setting.value));
  });
  addEventListener("storage", (event) => {
    if (event.key === key) setting.value = read();
  });
  return setting;
}

export const theme = preference("theme", /** @type {"system" | "light" | "dark"} */ ("system"));

effect(() => {
  document.documentElement.dataset.theme = theme.value;
});
