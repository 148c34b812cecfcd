/**
 * Loads a conversation's history page by page as the user scrolls, and reloads it when
 * names change.
 */

const PAGE_SIZE = 80;
/** Minimum interval between reloads of a room whose messages are changing. */
const REFRESH_MS = 500;

export class History {
  constructor(app) {
    this.app = app;
    /** The message to scroll to once it is rendered. */
    this.goal = null;
    /** Whether the next render scrolls to the end. */
    this.isJumpingToEnd = false;
    /** Whether the next render adds history, which screen readers should not announce. */
    this.isBackfill = false;
  }

  page = (room, fields) =>
    this.app.request("history", { room: room.id, ...fields });

  /**
   * Fetch the page "older" or "newer" than the loaded messages, or "all" for the
   * initial page.
   */
  async fetch(room, side) {
    const { messages } = room;
    const isLoaded = { all: room.isRequested, older: room.atStart, newer: room.atEnd }[side];
    const isReady = side === "all" ? this.app.chat.newest !== null : messages.length > 0;
    if (isLoaded || !isReady || this.app.connectionState === "lost" || room.fetching) return;
    const fetching = (room.fetching = Symbol());
    room.isRequested = true;
    const { [side]: from } = {
      older: { before: messages[0]?.id },
      newer: { after: messages.at(-1)?.id },
    };
    let page = await this.page(room, { limit: PAGE_SIZE, ...from });
    while (page?.length >= PAGE_SIZE && !page.some(room.shows)) {
      const cursor = side === "newer" ? { after: page.at(-1).id } : { before: page[0].id };
      // Skip a fully muted page.
      page = await this.page(room, { limit: PAGE_SIZE, ...cursor });
    }
    // The user jumped elsewhere in the meantime.
    if (room.fetching !== fetching) return;
    room.fetching = null;
    if (page) room.addPage(page, side, page.length < PAGE_SIZE);
    else room.isRequested = side !== "all";
    if (page && side === "all") this.app.refreshReceipt();
    this.isBackfill = true;
    this.app.draw();
  }

  /** Reload the loaded messages after a rename, at most once per `REFRESH_MS`. */
  async refresh(room) {
    room.isStale = true;
    if (room.isRefreshing || !room.isRequested) return;
    room.isRefreshing = true;
    while (room.isStale) {
      room.isStale = false;
      // Muted messages count toward the limit.
      const hasMuted = [...this.app.chat.people.values()].some(({ is_muted }) => is_muted);
      const limit = hasMuted ? 1000 : Math.min(1000, room.messages.length) || 1;
      const before = room.atEnd ? null : room.messages.at(-1)?.id;
      const page = await this.page(room, { limit, before });
      if (page) room.replace(page);
      const after = before && page?.at(-1)?.id; // `before` excludes the last message.
      if (after) room.replace((await this.page(room, { limit: 1, after })) ?? []);
      this.app.draw();
      await new Promise((done) => setTimeout(done, REFRESH_MS));
    }
    room.isRefreshing = false;
  }

  /** Jump to a message, loading the history around it if necessary. */
  async show(message) {
    const room = this.app.show(this.app.chat.roomOf(message));
    if (!room.messages.some(({ id }) => id === message.id)) {
      const limit = PAGE_SIZE / 2;
      const older = await this.page(room, { limit, before: message.id });
      const newer = await this.page(room, { limit, after: message.id });
      if (!older || !newer) return;
      // A search result is not kept current, so its quote may be of deleted text by now.
      if (message.quote) message = await this.read(room, message.id, older.at(-1));
      if (!message) return;
      Object.assign(room, { isRequested: true, messages: [message], fetching: null });
      room.addPage(older, "older", older.length < limit);
      room.addPage(newer, "newer", newer.length < limit);
    }
    this.goal = room.messages.find(({ id }) => id === message.id)?.key ?? message.id;
    this.app.draw();
  }

  /** Jump to a message of which only the ID and the conversation are known. */
  async showById(reference) {
    const room = this.app.chat.roomOf(reference);
    let message = room.messages.find(({ id }) => id === reference.id);
    if (!message) {
      const [previous] = (await this.page(room, { limit: 1, before: reference.id })) ?? [];
      message = await this.read(room, reference.id, previous);
    }
    if (message) await this.show(message);
  }

  /** Read one message. Bounds are exclusive, so this needs its predecessor, if any. */
  async read(room, id, previous) {
    const from = previous ? { after: previous.id } : { oldest: true };
    const page = await this.page(room, { limit: 1, ...from });
    return page?.find((message) => message.id === id);
  }

  toEnd(room) {
    if (!room.atEnd) {
      room.clear();
      this.fetch(room, "all");
    }
    this.isJumpingToEnd = true;
    this.app.draw();
  }
}
