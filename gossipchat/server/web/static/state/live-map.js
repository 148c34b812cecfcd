/** A map that components can subscribe to, for data that the node streams. */

import { signal } from "../vendor/preact.js";

/**
 * Minimum interval between notifications. A stream delivers each item in its own task,
 * so 500 people would otherwise cause 500 renders and delay keystrokes.
 */
const NOTIFY_INTERVAL_MS = 60;

/** Tells the components that have read some mutable data to render again. */
export class Revision {
  #number = signal(0);
  #notifiedAt = -Infinity;
  #isScheduled = false;

  /** Subscribe the component, effect or computed signal that is running. */
  track() {
    return this.#number.value;
  }

  /** Notify the subscribers now. Use this for the user's own actions. */
  notify() {
    this.#notifiedAt = performance.now();
    this.#number.value = this.#number.peek() + 1;
  }

  /** Notify the subscribers soon, once for a whole burst of changes. */
  notifySoon() {
    if (this.#isScheduled) return;
    this.#isScheduled = true;
    const delay = this.#notifiedAt + NOTIFY_INTERVAL_MS - performance.now();
    setTimeout(
      () => {
        this.#isScheduled = false;
        this.notify();
      },
      Math.max(0, delay),
    );
  }
}

/**
 * A map with string keys. Reading it subscribes to all of its changes, which are visible
 * immediately but announced in bursts.
 *
 * @template Value
 */
export class LiveMap {
  /** @type {Map<string, Value>} */
  #items = new Map();
  #revision = new Revision();

  /** @param {string | null | undefined} key */
  get(key) {
    this.#revision.track();
    return this.#items.get(key ?? "");
  }

  values() {
    this.#revision.track();
    return [...this.#items.values()];
  }

  get size() {
    this.#revision.track();
    return this.#items.size;
  }

  /**
   * @param {string} key
   * @param {Value} value
   */
  set(key, value) {
    this.#items.set(key, value);
    this.#revision.notifySoon();
  }

  /** @param {string} key */
  delete(key) {
    if (this.#items.delete(key)) this.#revision.notifySoon();
  }

  /** @param {Iterable<[string, Value]>} entries */
  replace(entries) {
    this.#items = new Map(entries);
    this.#revision.notify();
  }
}
