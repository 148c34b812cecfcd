/** Values that persist in this browser, separately for each person who signs in. */

import { greeting, hasSessionEnded, TOKEN_KEY } from "../api/client.js";
import { showToast } from "../ui/toast.js";
import { effect } from "../vendor/preact.js";

/** The key of the person who was last signed in, for when the node cannot be reached. */
const PERSON_KEY = "person";

const prefix = () => `${greeting.peek()?.person ?? localStorage.getItem(PERSON_KEY)} `;

/**
 * Return a stored value, or null.
 *
 * @param {string} key
 * @returns {any}
 */
export function load(key) {
  return JSON.parse(localStorage.getItem(prefix() + key) ?? "null");
}

/**
 * Return the values of all keys that start with `keyPrefix`.
 *
 * @param {string} keyPrefix
 * @returns {any[]}
 */
export function loadAll(keyPrefix) {
  return Object.entries(localStorage)
    .filter(([key]) => key.startsWith(prefix() + keyPrefix))
    .map(([, value]) => JSON.parse(value));
}

/**
 * Store a value, or remove the key if the value is null.
 *
 * @param {string} key
 * @param {unknown} value
 */
export function store(key, value) {
  try {
    if (value === null) localStorage.removeItem(prefix() + key);
    else localStorage.setItem(prefix() + key, JSON.stringify(value));
  } catch {
    // The caller must continue, or it would lose the text that it has in memory.
    showToast("Your browser’s storage is full. Unsent text will be lost if you leave this page.");
  }
}

/**
 * Call a function with the key whenever another tab changes a value.
 *
 * @param {(key: string) => void} callback
 */
export function onStoredByOtherTab(callback) {
  addEventListener("storage", ({ key }) => {
    if (key?.startsWith(prefix())) callback(key.slice(prefix().length));
  });
}

effect(() => {
  try {
    if (greeting.value?.person) localStorage.setItem(PERSON_KEY, greeting.value.person);
  } catch {
    // `store` reports that the storage is full, once that matters.
  }
});

// Drafts are private, so they must not outlive the session.
effect(() => {
  if (!hasSessionEnded.value) return;
  for (const key of Object.keys(localStorage)) if (key !== TOKEN_KEY) localStorage.removeItem(key);
});
