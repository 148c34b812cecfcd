/** Lists that the node sends a page at a time, and that stay current while they are shown. */

import { connectionState } from "../api/client.js";
import { errorText } from "../ui/toast.js";
import { html, useEffect, useLayoutEffect, useRef, useState } from "../vendor/preact.js";

export const PAGE_SIZE = 50;

/** Keystrokes and changes are collected for this long before a query. */
const QUERY_DELAY_MS = 120;

/** The next page is loaded when the end of a list is this close to being visible. */
const PREFETCH_PX = 200;

/**
 * All lists take turns. Each unanswered query holds one of the connection's few streams, so
 * someone who types while the node is busy would otherwise use them up.
 *
 * @type {Promise<unknown>}
 */
let lastQuery = Promise.resolve();

/**
 * @template Item
 * @typedef {object} PagedList
 * @property {Item[]} items
 * @property {string | null} error
 * @property {boolean} isLoading Whether the first page is still missing.
 * @property {boolean} hasMore
 * @property {() => void} showMore
 */

/**
 * @template Item
 * @param {object} query
 * @param {string} query.key Identifies the query. An empty key means that there is none.
 * @param {(earlier: Item[]) => Promise<Item[]>} query.readPage Returns the `PAGE_SIZE` items that
 *   follow the earlier ones. Any other number ends the list.
 * @param {(refresh: () => void) => Array<() => void>} query.watch Subscribes to the changes that
 *   could affect the list, and returns the functions that unsubscribe.
 * @param {number} [query.minIndex] An item that must be loaded at first.
 * @returns {PagedList<Item>}
 */
export function usePagedList({ key, readPage, watch, minIndex = 0 }) {
  const nothing = { items: /** @type {Item[]} */ ([]), error: null, hasMore: false };
  const [result, setResult] = useState(
    /** @type {{key: string, items: Item[], error: string | null, hasMore: boolean}} */ ({
      key: "",
      ...nothing,
    }),
  );
  const wanted = useRef({ key, length: minIndex + 1 });
  const extend = useRef(() => {});
  const isConnected = connectionState.value === "open";

  useEffect(() => {
    if (!key) return undefined;
    if (wanted.current.key !== key) wanted.current = { key, length: 1 };
    let loaded = { ...nothing, hasMore: true };
    let isCurrent = true;
    let isScheduled = false;
    let isStale = false;

    async function load() {
      isScheduled = false;
      if (isStale) loaded = { ...nothing, hasMore: true };
      isStale = false;
      try {
        while (isCurrent && loaded.hasMore && loaded.items.length < wanted.current.length) {
          const page = await readPage(loaded.items);
          loaded = {
            items: [...loaded.items, ...page],
            error: null,
            hasMore: page.length === PAGE_SIZE,
          };
        }
        if (isCurrent) setResult({ key, ...loaded });
      } catch (error) {
        if (isCurrent) setResult({ key, ...loaded, hasMore: false, error: errorText(error) });
      }
    }

    function schedule() {
      if (!isScheduled) setTimeout(() => (lastQuery = lastQuery.then(load)), QUERY_DELAY_MS);
      isScheduled = true;
    }

    extend.current = schedule;
    schedule();
    const subscriptions = watch(() => {
      isStale = true;
      schedule();
    });
    return () => {
      isCurrent = false;
      for (const unsubscribe of subscriptions) unsubscribe();
    };
  }, [key, isConnected]);

  function showMore() {
    wanted.current.length = result.items.length + 1;
    extend.current();
  }

  // The results of an earlier query are withheld, so that Enter cannot choose one of them.
  return result.key === key
    ? { ...result, isLoading: false, showMore }
    : { ...nothing, isLoading: key !== "", showMore };
}

/**
 * The end of a list, which loads the next page when it is scrolled into view.
 *
 * @param {{list: PagedList<unknown>}} props
 */
export function ListEnd({ list: { items, error, hasMore, showMore } }) {
  const ref = useRef(/** @type {HTMLElement | null} */ (null));

  useEffect(() => {
    if (!ref.current) return undefined;
    const observer = new IntersectionObserver(
      (changes) => changes.some(({ isIntersecting }) => isIntersecting) && showMore(),
      { root: ref.current.parentElement, rootMargin: `${PREFETCH_PX}px` },
    );
    observer.observe(ref.current);
    return () => observer.disconnect();
  }, [items.length, hasMore]);

  if (error && items.length > 0) return html`<p class="list-end error">${error}</p>`;
  return hasMore && html`<p ref=${ref} class="list-end dim">Loading more…</p>`;
}

/**
 * A screen's list of buttons. Back returns to the button that was used to leave it.
 *
 * @param {{list: PagedList<unknown>, chosenIndex?: number, children?: unknown}} props
 */
export function ResultList({ list, chosenIndex, children }) {
  const ref = useRef(/** @type {HTMLElement | null} */ (null));
  useLayoutEffect(() => {
    if (chosenIndex !== undefined) ref.current?.querySelectorAll("button")[chosenIndex]?.focus();
  }, []);
  return html`<div ref=${ref} class="mention-list"><ul class="plain-list">${children}</ul><${ListEnd} list=${list} /></div>`;
}
