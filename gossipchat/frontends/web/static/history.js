/**
 * The part of a room's history that the page holds: it comes page by page as the user
 * scrolls, and is read again when lines in it have changed.
 */

import { isPrivate } from "./state.js";

const PAGE_LINES = 80;
const REFRESH_MS = 500;
/** Pause between two readings of a room in which lines are being changed. */

export class History {
  constructor(app) {
    this.app = app;
    this.goal = null;
    /** The line that is to be scrolled to, once it is drawn. */
    this.isLeaping = false;
    /** The next drawing goes to the end of the room. */
    this.isPast = false;
    /** What is drawn next is older than what stands there: nobody need read it out. */
  }

  page = (room, fields) =>
    this.app.ask("history", { room: room.name, extra_rooms: room.former, display: true, ...fields });

  /** Fetch what is "older" or "newer" than what is held, or "all" for a beginning. */
  async fetch(room, side) {
    const { lines } = room;
    const isHere = { all: room.asked, older: room.atStart, newer: room.atEnd }[side];
    const isReady = side === "all" ? this.app.chat.newest !== null : lines.length > 0;
    if (isHere || !isReady || this.app.how === "lost" || room.fetching) return;
    const fetching = (room.fetching = Symbol());
    room.asked = true;
    const { [side]: from } = {
      older: { before: lines[0]?.id },
      newer: { after: lines.at(-1)?.id },
    };
    let page = await this.page(room, { limit: PAGE_LINES, ...from });
    while (page?.length >= PAGE_LINES && !page.some(room.shows)) {
      const on = side === "newer" ? { after: page.at(-1).id } : { before: page[0].id };
      page = await this.page(room, { limit: PAGE_LINES, ...on }); // all of it is muted
    }
    if (room.fetching !== fetching) return; // the user has leapt elsewhere meanwhile
    room.fetching = null;
    if (page) room.addPage(page, side, page.length < PAGE_LINES);
    else room.asked = side !== "all";
    if (page && side === "all") this.app.askForLast();
    this.isPast = true;
    this.app.draw();
  }

  /** Lines that are held have changed: read them again, but not all the time. */
  async refresh(room) {
    room.isStale = true;
    if (room.isRefreshing || !room.asked) return;
    room.isRefreshing = true;
    while (room.isStale) {
      room.isStale = false;
      const hasMuted = [...this.app.chat.muted].some(isPrivate); // between those held
      const limit = hasMuted ? 1000 : Math.min(1000, room.lines.length) || 1;
      const before = room.atEnd ? null : room.lines.at(-1)?.id;
      const page = await this.page(room, { limit, before });
      if (page) room.replace(page);
      const after = before && page?.at(-1)?.id; // the last one is not before itself
      if (after) room.replace((await this.page(room, { limit: 1, after })) ?? []);
      this.app.draw();
      await new Promise((done) => setTimeout(done, REFRESH_MS));
    }
    room.isRefreshing = false;
  }

  /** Go to a line that may be far above. */
  async show(line) {
    const room = this.app.go(this.app.chat.placeOf(line));
    if (!room.lines.some(({ id }) => id === line.id)) {
      const limit = PAGE_LINES / 2;
      const older = await this.page(room, { limit, before: line.id });
      const newer = await this.page(room, { limit, after: line.id });
      if (!older || !newer) return;
      Object.assign(room, { asked: true, lines: [line], fetching: null });
      room.addPage(older, "older", older.length < limit);
      room.addPage(newer, "newer", newer.length < limit);
    }
    this.goal = room.lines.find(({ id }) => id === line.id)?.key ?? line.id;
    this.app.draw();
  }

  toEnd(room) {
    if (!room.atEnd) {
      room.clear();
      this.fetch(room, "all");
    }
    this.isLeaping = true;
    this.app.draw();
  }
}
