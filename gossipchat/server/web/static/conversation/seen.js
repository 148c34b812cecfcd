/**
 * Find out which rows of a scrolling list have been on the screen.
 *
 * A row has been seen once its top and its bottom edge have each stayed in view for a moment. The
 * edges count separately, because a long message never fits. The moment keeps a fling, or a burst
 * of messages that streams past, from counting.
 */

const SAMPLE_INTERVAL_MS = 200;

/** An edge may be this far outside the list, since it is only padding that is cut off. */
const PADDING_PX = 4;

export class SeenTracker {
  /** @type {HTMLElement | null} */
  element = null;
  #isLooking = false;
  /** @type {Map<string, {top: boolean, bottom: boolean}>} The edges in the last sample. */
  #inView = new Map();
  /** @type {Map<string, {top: boolean, bottom: boolean}>} The edges that have been seen. */
  #seen = new Map();
  /** @type {string[]} The rows in view that have been seen since the last `takeRecent`. */
  #recent = [];
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;
  #onSeen;
  #onFirst;

  /**
   * @param {(ids: string[]) => void} onSeen Called once each time that rows come into view.
   * @param {(id: string | null) => void} onFirst Called with the first row of which nothing was
   *   skipped, or with null if there is none.
   */
  constructor(onSeen, onFirst) {
    this.#onSeen = onSeen;
    this.#onFirst = onFirst;
  }

  /** @param {boolean} isLooking Whether the user can see the list. */
  setLooking(isLooking) {
    if (isLooking === this.#isLooking) return;
    this.#isLooking = isLooking;
    this.#inView.clear();
    this.#seen.clear();
    this.#recent = [];
  }

  get isLooking() {
    return this.#isLooking;
  }

  /** Return the rows that have been seen since the last call, and are still in view. */
  takeRecent() {
    return this.#recent.splice(0);
  }

  /** Call this whenever the rows may have moved. */
  update() {
    if (this.#timer === undefined) this.#sample({ confirms: false });
  }

  /** Count what is in view without waiting, because the user is about to go elsewhere. */
  flush() {
    this.#sample({ confirms: true });
  }

  stop() {
    this.flush();
    clearTimeout(this.#timer);
    this.element = null;
  }

  /** @param {{confirms: boolean}} options Whether the last sample is old enough to count. */
  #sample({ confirms }) {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    if (!this.element?.clientHeight) return;
    const { inView, next } = measure(this.element);
    const hasMoved = JSON.stringify([...inView]) !== JSON.stringify([...this.#inView]);
    if (confirms && this.#isLooking) this.#confirm(inView);
    this.#inView = inView;
    const first = [...inView].find(([id, { top }]) => top || this.#seen.get(id)?.top);
    this.#onFirst(first?.[0] ?? next);
    if (hasMoved || !confirms)
      this.#timer = setTimeout(() => this.#sample({ confirms: true }), SAMPLE_INTERVAL_MS);
  }

  /** @param {Map<string, {top: boolean, bottom: boolean}>} inView */
  #confirm(inView) {
    const seen = new Map();
    const completed = [];
    for (const [id, now] of inView) {
      const before = this.#inView.get(id);
      const known = this.#seen.get(id);
      const top = Boolean(known?.top || (now.top && before?.top));
      const bottom = Boolean(known?.bottom || (now.bottom && before?.bottom));
      seen.set(id, { top, bottom });
      if (top && bottom && !(known?.top && known.bottom)) completed.push(id);
    }
    this.#seen = seen;
    this.#recent = [...this.#recent.filter((id) => seen.has(id)), ...completed];
    if (completed.length > 0) this.#onSeen(completed);
  }
}

/**
 * Return the rows that are in view, with their visible edges, and the first row below them.
 *
 * @param {HTMLElement} list
 */
function measure(list) {
  const view = list.getBoundingClientRect();
  /** @type {Map<string, {top: boolean, bottom: boolean}>} */
  const inView = new Map();
  for (const row of list.querySelectorAll("[data-id]")) {
    const id = row.getAttribute("data-id") ?? "";
    const { top, bottom } = row.getBoundingClientRect();
    if (top >= view.bottom) return { inView, next: id };
    if (bottom <= view.top) continue;
    inView.set(id, {
      top: top >= view.top - PADDING_PX,
      bottom: bottom <= view.bottom + PADDING_PX,
    });
  }
  return { inView, next: null };
}
