/**
 * A window onto a conversation's timeline or a thread, which is paged in as the user scrolls.
 *
 * Only a few hundred messages are loaded at a time, however long the history is. Messages
 * are replaced rather than mutated, so components can detect a change by identity. There
 * is no DOM or network access here, so the unit tests run this module under Node.js.
 */

import { Revision } from "../state/live-map.js";

/** @import { HistoryRequest, Message } from "../api/schema.js" */

/**
 * @typedef {Omit<HistoryRequest, "room" | "thread">} PageQuery
 *
 * @typedef {object} Page
 * @property {Message[]} messages The visible messages, oldest first.
 * @property {string | null} edge The sort key at which to continue, or null at the end.
 *
 * @typedef {{id: string, offset: number}} ScrollAnchor A message, and its distance in
 *   pixels from the top of the viewport.
 */

export const PAGE_SIZE = 60;

/** The newest page only has to fill a typical window. More rows would delay its first paint. */
const LATEST_PAGE_SIZE = 30;

/** Number of messages that are loaded above the first unread one. */
const CONTEXT_SIZE = 5;

/** The first unread message opens this far down, below the end of what came before it. */
const UNREAD_OFFSET_PX = 96;

/** Loading beyond this many messages at one end evicts messages at the other. */
export const MAX_MESSAGES = 360;

/** A lower limit that applies while the user follows the end of the conversation. */
export const MAX_MESSAGES_AT_END = 150;

export class Timeline {
  revision = new Revision();
  /** @type {Message[]} */
  messages = [];
  isLoaded = false;
  /**
   * The scroll position, or null while the user follows the end of the conversation.
   *
   * @type {ScrollAnchor | null}
   */
  anchor = null;

  // The window's bounds are separate from `messages`, because the messages at its edges
  // may be hidden. Null means that the window extends to that end of the history.
  /** @type {string | null} */
  #firstKey = null;
  /** @type {string | null} */
  #lastKey = null;
  /**
   * The events that have arrived since the current load began, or null if there is none.
   * The node may have read the page before them, so they are applied again afterward.
   *
   * @type {Message[] | null}
   */
  #eventsDuringLoad = null;
  #fetchPage;
  #isVisible;
  #thread;

  /**
   * @param {(query: PageQuery) => Promise<Message[]>} fetchPage
   * @param {(message: Message) => boolean} isVisible
   * @param {string | null} [thread] The thread, unless this is the conversation's timeline.
   */
  constructor(fetchPage, isVisible, thread = null) {
    this.#thread = thread;
    this.#fetchPage = fetchPage;
    this.#isVisible = isVisible;
  }

  get hasOldest() {
    return this.isLoaded && this.#firstKey === null;
  }

  get hasNewest() {
    return this.isLoaded && this.#lastKey === null;
  }

  get isLoading() {
    return this.#eventsDuringLoad !== null;
  }

  /** @param {string} id */
  find(id) {
    return this.messages.find((message) => message.id === id);
  }

  /** Replace the window with the newest page. */
  loadLatest() {
    return this.#load(() => this.#readLatest());
  }

  /**
   * Replace the window with the messages around one message.
   *
   * @param {string} bound The message's ID or sort key.
   * @param {ScrollAnchor} [anchor] The position to scroll to.
   */
  loadAround(bound, anchor) {
    return this.#load(async () => {
      const older = await this.#readBackward(bound);
      // Bounds are exclusive, so the message itself is read by starting before it.
      const newer = await this.#readForward(older.messages.at(-1)?.sort_key ?? null);
      return () => {
        this.#setWindow([...older.messages, ...newer.messages], older.edge, newer.edge);
        if (anchor) this.anchor = anchor;
      };
    });
  }

  /**
   * Scroll to the first unread message, or else load the newest page if nothing is loaded.
   *
   * @param {() => Promise<Message | undefined>} fetchFirstUnread
   */
  loadUnread(fetchFirstUnread) {
    return this.#load(async () => {
      const first = await fetchFirstUnread();
      if (!first) return this.isLoaded ? () => {} : this.#readLatest();
      const applyWindow = this.find(first.id) ? null : await this.#readFrom(first);
      return () => {
        applyWindow?.();
        this.anchor = { id: first.id, offset: UNREAD_OFFSET_PX };
      };
    });
  }

  /** Discard the result of the current load, which would move the window. */
  cancelLoad() {
    this.#eventsDuringLoad = null;
  }

  /** Read the messages on the screen again, after a change to names or mutes. */
  reload() {
    const anchored = this.anchor && this.find(this.anchor.id);
    return anchored ? this.loadAround(anchored.sort_key) : this.loadLatest();
  }

  async loadOlder() {
    if (this.#firstKey === null || this.isLoading) return;
    await this.#load(async () => {
      const page = await this.#readBackward(this.#firstKey);
      return () => {
        this.#setWindow([...page.messages, ...this.messages], page.edge, this.#lastKey);
        this.#evictNewest(MAX_MESSAGES);
      };
    });
  }

  async loadNewer() {
    if (this.#lastKey === null || this.isLoading) return;
    await this.#load(async () => {
      const page = await this.#readForward(this.#lastKey);
      return () => {
        this.#setWindow([...this.messages, ...page.messages], this.#firstKey, page.edge);
        this.#evictOldest(MAX_MESSAGES);
      };
    });
  }

  /**
   * Apply an item of the `tail` stream, by the rules in api/requests/messages.py.
   *
   * @param {Message} event
   */
  receive(event) {
    this.#eventsDuringLoad?.push(event);
    if (!this.isLoaded) return;
    this.#apply(event);
    // An eviction during a load would leave a gap between the window and the new page.
    if (!this.isLoading) this.#evictAfterArrivals();
    if (event.is_own) this.revision.notify();
    else this.revision.notifySoon();
  }

  /**
   * Run a load. If another one starts in the meantime, this one's result is discarded.
   *
   * @param {() => Promise<() => void>} read Returns a function that applies the result.
   */
  async #load(read) {
    /** @type {Message[]} */
    const events = [];
    this.#eventsDuringLoad = events;
    try {
      const applyResult = await read();
      if (this.#eventsDuringLoad !== events) return;
      applyResult();
      for (const event of events) this.#apply(event);
      this.revision.notify();
    } finally {
      if (this.#eventsDuringLoad === events) this.#eventsDuringLoad = null;
    }
  }

  async #readLatest() {
    const page = await this.#readBackward(null, LATEST_PAGE_SIZE);
    return () => this.#setWindow(page.messages, page.edge, null);
  }

  /**
   * Read a window that starts shortly before a message. It has the same size however many
   * messages follow, so that a long backlog opens as quickly as a short one.
   *
   * @param {Message} first
   */
  async #readFrom(first) {
    const newer = await this.#readForward(first.sort_key, LATEST_PAGE_SIZE);
    const missing = LATEST_PAGE_SIZE - newer.messages.length;
    const older = await this.#readBackward(first.sort_key, Math.max(missing, 0) + CONTEXT_SIZE);
    const messages = [...older.messages, first, ...newer.messages];
    return () => this.#setWindow(messages, older.edge, newer.edge);
  }

  /**
   * Read the closest earlier page that has a visible message.
   *
   * @param {string | null} before
   * @returns {Promise<Page>}
   */
  async #readBackward(before, limit = PAGE_SIZE) {
    const page = await this.#fetchPage({ before, limit });
    const messages = page.filter(this.#isVisible);
    const edge = page.length < limit ? null : page[0].sort_key;
    return messages.length === 0 && edge ? this.#readBackward(edge) : { messages, edge };
  }

  /**
   * Read the closest later page that has a visible message.
   *
   * @param {string | null} after
   * @returns {Promise<Page>}
   */
  async #readForward(after, limit = PAGE_SIZE) {
    const page = await this.#fetchPage({ after, oldest: after === null, limit });
    const messages = page.filter(this.#isVisible);
    const edge = page.length < limit ? null : page[page.length - 1].sort_key;
    return messages.length === 0 && edge ? this.#readForward(edge) : { messages, edge };
  }

  /**
   * @param {Message[]} messages
   * @param {string | null} firstKey
   * @param {string | null} lastKey
   */
  #setWindow(messages, firstKey, lastKey) {
    this.messages = messages;
    this.#firstKey = firstKey;
    this.#lastKey = lastKey;
    this.isLoaded = true;
  }

  /** @param {Message} event */
  #apply(event) {
    const replies = event.thread_replies;
    const first = replies ? this.messages.findIndex(({ id }) => id === event.thread) : -1;
    if (first >= 0) this.messages[first] = { ...this.messages[first], replies };

    const message = event.target ? event.updated : event;
    if (!message) return;

    const index = this.messages.findIndex(({ id }) => id === message.id);
    if (index >= 0) this.messages[index] = message;
    else if (!event.target) this.#insert(message);

    const quote = message.as_quote;
    if (!quote) return;
    this.messages = this.messages.map((reply) =>
      reply.reply_to === message.id ? { ...reply, quote } : reply,
    );
  }

  /** @param {Message} message */
  #insert(message) {
    if ((message.thread ?? null) !== this.#thread && message.id !== this.#thread) return;
    const key = message.sort_key;
    const isBeforeWindow = this.#firstKey !== null && key < this.#firstKey;
    const isAfterWindow = this.#lastKey !== null && key > this.#lastKey;
    if (isBeforeWindow || isAfterWindow || !this.#isVisible(message)) return;
    const previous = this.messages.findLastIndex(({ sort_key }) => sort_key < key);
    this.messages.splice(previous + 1, 0, message);
  }

  /** Evict the messages that are farthest from what the user is reading. */
  #evictAfterArrivals() {
    if (this.anchor === null) this.#evictOldest(MAX_MESSAGES_AT_END);
    else this.#evictNewest(2 * MAX_MESSAGES);
  }

  /** @param {number} limit */
  #evictOldest(limit) {
    if (this.messages.length <= limit) return;
    this.messages = this.messages.slice(-limit);
    this.#firstKey = this.messages[0].sort_key;
  }

  /** @param {number} limit */
  #evictNewest(limit) {
    if (this.messages.length <= limit) return;
    this.messages = this.messages.slice(0, limit);
    this.#lastKey = this.messages[limit - 1].sort_key;
  }
}
