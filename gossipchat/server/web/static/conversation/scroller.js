/**
 * Keep the message list's scroll position while rows are added and removed around it.
 *
 * The browser's own scroll anchoring is turned off, because Safari lacks it and it cannot
 * follow the end of a list.
 */

/** @import { ScrollAnchor, Timeline } from "./timeline.js" */

/** Within this distance of the bottom, the list follows new messages. */
const AT_END_PX = 24;

/** Within this distance of either end of the loaded messages, more are loaded. */
const PREFETCH_PX = 900;

export class Scroller {
  /** @type {HTMLElement | null} */
  element = null;
  /** The position after our last adjustment. Any other means that the user has scrolled. */
  #expectedScrollTop = 0;
  #timeline;

  /** @param {Timeline} timeline */
  constructor(timeline) {
    this.#timeline = timeline;
  }

  get isNearTop() {
    return this.#visibleElement !== null && this.#visibleElement.scrollTop < PREFETCH_PX;
  }

  get isNearBottom() {
    return this.#visibleElement !== null && distanceToBottom(this.#visibleElement) < PREFETCH_PX;
  }

  /** If the user has scrolled, record the new position in the timeline. */
  capture() {
    const element = this.#visibleElement;
    if (!element || element.scrollTop === this.#expectedScrollTop) return;
    this.#record(element);
  }

  /** Scroll to the position that the timeline has recorded. */
  restore() {
    const element = this.#visibleElement;
    if (!element) return;
    const { anchor } = this.#timeline;
    const row = anchor && this.rowOf(anchor.id);
    const target = row ? row.offsetTop - anchor.offset : element.scrollHeight;
    // An assignment would interrupt smooth scrolling even if it changed nothing.
    if (Math.abs(element.scrollTop - target) >= 1) element.scrollTop = target;
    this.#record(element);
  }

  /** @param {string | null} id The message to show, or null for the end of the list. */
  scrollTo(id) {
    const offset = (this.element?.clientHeight ?? 0) / 3;
    this.#timeline.anchor = id === null ? null : { id, offset };
    this.restore();
  }

  /**
   * @param {string} id
   * @returns {HTMLElement | null}
   */
  rowOf(id) {
    return this.element?.querySelector(`[data-id="${CSS.escape(id)}"]`) ?? null;
  }

  /** The list, unless another screen of the phone layout hides it. */
  get #visibleElement() {
    return this.element?.clientHeight ? this.element : null;
  }

  /** @param {HTMLElement} element */
  #record(element) {
    this.#expectedScrollTop = element.scrollTop;
    const isAtEnd = this.#timeline.hasNewest && distanceToBottom(element) <= AT_END_PX;
    this.#timeline.anchor = isAtEnd ? null : firstVisibleRow(element);
  }
}

/** @param {HTMLElement} element */
function distanceToBottom({ scrollHeight, scrollTop, clientHeight }) {
  return scrollHeight - scrollTop - clientHeight;
}

/**
 * @param {HTMLElement} list
 * @returns {ScrollAnchor | null}
 */
function firstVisibleRow(list) {
  const { scrollTop } = list;
  const rows = /** @type {NodeListOf<HTMLElement>} */ (list.querySelectorAll("[data-id]"));
  // The topmost row loses its header when older messages are inserted, so it is skipped.
  const candidates = [...rows].slice(rows.length > 1 ? 1 : 0);
  const row =
    candidates.find((each) => each.offsetTop + each.offsetHeight > scrollTop) ?? candidates.at(-1);
  return row?.dataset.id ? { id: row.dataset.id, offset: row.offsetTop - scrollTop } : null;
}
