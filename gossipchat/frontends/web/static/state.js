/**
 * Rooms, people and lines: what the node has told, and what is shown for it.
 *
 * Pure: no page, no clock, no network; the tests run it under node. Lines are the objects
 * of docs/reference/commands.md. They are replaced and never changed, so that the page sees at a
 * glance which ones to draw anew.
 */

import { mentions } from "./words.js";

const MOST_LINES = 400;
/** Of a room, held at once: more comes on one side, and goes on the other. */

const FOLLOWED_LINES = 140;
/** The same while the user is at its end: each line held makes each drawing slower. */

const MOST_ROOMS = 10000;
const MOST_RECEIPTS = 200;
const MOST_FORMER = 8;

const LATE_MS = 60000;
/** What comes late within so long of somebody's return is put down to that. */

const TALK = ["say", "emote", "notice", "private"];

/** Whether *a* stands before *b* in the one order that all nodes show. */
const isBefore = (a, b) =>
  a.order === b.order
    ? a.author < b.author || (a.author === b.author && a.seq < b.seq)
    : a.order < b.order;

export const isPrivate = (room) => room.startsWith("@");

/** A private room, which its members alone can read. */
export const isSealed = (room) => room.startsWith("&");

/** The name under which the node knows a room, or a private conversation. */
export const place = (text) =>
  folded(isPrivate(text) || isSealed(text) ? text : `#${text.replace(/^#/, "")}`);

/** Unicode's case folding, which browsers lack: `Straße` is `strasse`; `ı` stays. */
const folded = (text) =>
  text
    .toLowerCase()
    .replace(/[^ -~ı]/gu, (one) => one.toUpperCase().toLowerCase())
    .normalize();

/** Without the `~abcd` that is shown behind a nick which somebody else had first. */
const unmarked = (nick) => nick.replace(/~\w+$/, "");

/** A room or private conversation, with a part of its history that has no gaps. */
class Room {
  topic = "";
  joined = false;
  unread = 0;
  hot = 0;
  /** Of the unread ones, those that speak to the user. */
  below = 0;
  /** Lines that came while the user read further up. */
  read = 0;
  newest = 0;
  /** The numbers of the last line that was read, and of the last one. */
  newAfter = null;
  /** The "new" line stands before the first one with a greater number. */
  lines = [];
  asked = false;
  /** Whether lines were asked for; until then none are held. */
  atStart = false;
  atEnd = true;
  /** Whether nothing older, or newer, exists than what is held. */
  place = null;
  /** What the user reads (`Log` knows it); null: the end of the room. */
  peer = null;
  former = [];
  /** Of a conversation: the other node, and its names before that user took new nicks. */

  constructor(name) {
    this.name = name;
  }

  /** What muted people say is not held; who looks into a muted room sees all of it. */
  shows = ({ muted }) => !muted || muted === this.name;

  /** Hold nothing: it is fetched anew. */
  clear() {
    const empty = { lines: [], asked: false, fetching: null, place: null };
    Object.assign(this, empty, { atEnd: true, atStart: false });
  }

  /** Put in a line that has just come, if it belongs to what is held. */
  add(line) {
    const { lines } = this;
    let at = lines.length;
    while (at > 0 && isBefore(line, lines[at - 1])) at -= 1;
    const isOutside =
      !this.asked ||
      (at === lines.length && !this.atEnd) ||
      (at === 0 && lines.length > 0 && !this.atStart);
    if (isOutside || !this.shows(line)) return;
    if (this.place && lines.length >= 2 * MOST_LINES)
      this.atEnd = false; // what is being read stays; the rest is fetched again
    else this.lines = [...lines.slice(0, at), line, ...lines.slice(at)];
    if (!this.place && lines.length >= 1.25 * FOLLOWED_LINES)
      this.shorten("atStart", FOLLOWED_LINES);
  }

  /**
   * Put in a page of history: what is "older" or "newer" than what is held, or "all" for
   * a beginning. *isLast*: nothing lies beyond it.
   */
  addPage(page, side, isLast) {
    this.peer ??= page.at(-1)?.peer;
    const ids = new Set(page.map(({ id }) => id));
    const others = this.lines.filter(({ id }) => !ids.has(id));
    this.lines = [...page.filter(this.shows), ...others];
    this.lines.sort((a, b) => (isBefore(a, b) ? -1 : 1));
    this[side === "newer" ? "atEnd" : "atStart"] = isLast;
    this.shorten(side === "newer" ? "atStart" : "atEnd");
  }

  /** Let go of lines at one end. */
  shorten(end, most = MOST_LINES) {
    if (this.lines.length <= most) return;
    const [from, to] = end === "atStart" ? [-most, undefined] : [0, most];
    this.lines = this.lines.slice(from, to);
    this[end] = false;
  }

  /** The same lines as they are now; those that are as before stay the same objects. */
  replace(page) {
    const now = new Map(page.map((line) => [line.id, line]));
    this.lines = this.lines.map((line) => {
      const one = { ...now.get(line.id), key: line.key };
      const isOther =
        one.id && JSON.stringify(one) !== JSON.stringify({ ...line, key: line.key });
      return isOther ? one : line;
    });
  }
}

/** All that concerns talking. */
export class Chat {
  me = { name: "", id: "", nick: "" };
  away = null;
  /** Why the user is, if they are. */
  rooms = new Map();
  users = new Map();
  muted = new Set();
  receipts = new Map();
  outbox = [];
  /** What the user has said, until it is seen in its room. */
  newest = null;
  /** The number of the last arrival: a new connection goes on from there. */

  room(name) {
    if (!this.rooms.has(name)) {
      const isIdle = (room) => !room.joined && !room.asked && !room.hot;
      if (this.rooms.size >= MOST_ROOMS)
        this.rooms.delete([...this.rooms.values()].find(isIdle)?.name);
      this.rooms.set(name, new Room(name));
    }
    return this.rooms.get(name);
  }

  isMine = (line) => line.author === this.me.id && line.nick === this.me.nick;

  /** The room that *line* stands in: two people of one nick have two conversations. */
  placeOf = (line) => {
    const name = line.conversation ?? line.room;
    const renamed = line.peer && !this.rooms.has(name) && this.onceCalled(name);
    return renamed && renamed.peer === line.peer ? renamed.name : name;
  };

  onceCalled = (name) => [...this.rooms.values()].find(({ former }) => former.includes(name));

  /**
   * The room that *text* means; a person may be `@NICK~abcd` or `@NICK@NODE`. Whom a bare
   * nick means the node decides, which also knows those who are not here now.
   */
  named(text) {
    // who has &family and leaves the sign out must not land where everybody reads
    if (/^[^#&@]/.test(text) && this.rooms.get(place(`&${text}`))?.readers) text = `&${text}`;
    const name = this.rooms.has(text) ? text : place(text);
    if (!/^@.+[~@]/.test(name) || this.rooms.get(name)?.newest) return name;
    const spellings = ({ id, short, node }) =>
      [`${short}~${id.slice(0, 4)}`, `${short}@${node}`].map(place);
    const meant = this.people.filter(({ user }) => user && spellings(user).includes(name));
    return meant.length === 1 ? meant[0].name : name;
  }

  /** Where to speak in *room*: if all of `@bob` is with one of several Bobs, to that one. */
  placeToSpeak({ name, lines }) {
    const [exact, other] = new Set(lines.map(this.placeOf));
    return !other && exact?.startsWith(`${name}@`) ? exact : name;
  }

  /** Whether somebody else names the user in *line*. */
  namesMe = (line) =>
    !line.muted && !this.isMine(line) && mentions(line.edited ?? line.text, this.me.nick);

  /**
   * *line* has arrived; *seen* is the room whose end the user has before their eyes. What
   * follows: a room in which a line is another one than before (`anew`), or one in which
   * the user is spoken to (`called`).
   */
  said(line, seen = null) {
    this.newest = line.n;
    const name = this.placeOf(line);
    if (!name) return {};
    const room = this.room(name);
    room.peer = line.peer;
    const isHeld = (id) => room.lines.some((one) => one.id === id);
    if (line.kind === "void") {
      // not by its id, which a fork may have changed
      const isIt = (one) => ["author", "seq", "order"].every((by) => one[by] === line[by]);
      room.lines = room.lines.filter((one) => !isIt(one));
      return { anew: room };
    }
    if (line.target)
      return { anew: isHeld(line.target) || line.kind === "redact" ? room : null };
    if (line.kind === "tagmsg") return {}; // for IRC clients alone
    if (this.isMine(line)) line = this.arrived(line, name);
    const isCounted = line.n <= room.newest; // by the node, see `marked`
    room.newest = Math.max(room.newest, line.n);
    if (!isHeld(line.id)) room.add(line);
    const isNews = !line.muted && !this.isMine(line) && TALK.includes(line.kind);
    if (!isNews || isCounted || seen === room) return {};
    const isCalled = isPrivate(name) || this.namesMe(line);
    room.unread += 1;
    room.hot += isCalled;
    room.below += room.place !== null;
    return { called: isCalled && !line.late ? room : null };
  }

  /**
   * An own line is here. It takes the place of what was being written, as the same row:
   * so nothing jumps or is read out twice. The node's answer may come after it.
   */
  arrived(line, room) {
    const isIt = (one) =>
      one.id === line.id ||
      (one.isAsked &&
        !one.id &&
        !one.line &&
        one.room === room &&
        one.text === line.text);
    const written = this.outbox.find(isIt);
    if (!written) return line;
    written.line = line.id;
    if (written.id) this.outbox = this.outbox.filter((one) => one !== written);
    return { ...line, key: written.token };
  }

  /** The node has *written* on its disk, as the line *id*. */
  written(written, id) {
    const room = this.room(written.room);
    const isHeld = room.lines.some((line) => line.id === id);
    written.id = id;
    if (written.line !== id) written.line = null; // that was another one's
    if (isHeld || !room.atEnd || !room.asked)
      this.outbox = this.outbox.filter((one) => one !== written);
  }

  /** The user sees *room* up to its end; whether that is news. */
  seen(room) {
    Object.assign(room, { unread: 0, hot: 0, below: 0 });
    const isNews = room.newest > room.read;
    room.read = Math.max(room.read, room.newest);
    return isNews;
  }

  /**
   * How far the user has read a room, in whichever face. First of every room, with what is
   * `unread` there, and the last lines that were *found* by the user's nick; then whenever
   * a mark moves.
   */
  marked({ room: name, n, unread, newest }, found = []) {
    if (isPrivate(name) && this.onceCalled(name)) return;
    const room = this.room(name);
    room.read = n;
    const isCall = (line) => line.room === name && line.n > n && this.namesMe(line);
    const hot = isPrivate(name) ? unread : found.filter(isCall).length;
    // the node counts each nick apart
    if (unread === undefined || room.former.length) {
      if (n >= room.newest) Object.assign(room, { unread: 0, hot: 0 });
    } else if (room.newest > newest) {
      room.unread = Math.max(room.unread, unread); // more came since the node counted
      room.hot = Math.max(room.hot, hot);
    } else Object.assign(room, { unread, newest, hot });
  }

  /** The node has told who can read a private room. */
  readersChanged(readers) {
    Object.assign(this.room(readers.room), { readers, joined: readers.members.length > 0 });
  }

  /** Members have told who has a line. */
  got(receipt) {
    this.receipts.delete(receipt.id);
    this.receipts.set(receipt.id, receipt);
    if (this.receipts.size > MOST_RECEIPTS)
      this.receipts.delete(this.receipts.keys().next().value);
  }

  /**
   * Who has *line*, as far as that is known: who has a later line of the same feed has
   * this one, too, and members are asked about the last of several only.
   */
  receiptOf({ id, seq, room = "" }) {
    const among = isSealed(room) ? room : undefined;
    const feed = id.slice(0, id.lastIndexOf("/") + 1);
    let best = null;
    for (const [other, receipt] of this.receipts)
      if (other.startsWith(feed) && Number(other.slice(feed.length)) >= seq)
        if (receipt.room === among && !(best?.have.length >= receipt.have.length))
          best = receipt;
    return best;
  }

  /** Whether *user* is who looks at this page; `nick~abcd` is shown for a nick taken. */
  isMe = ({ id, nick }) => id === this.me.id && unmarked(nick) === this.me.nick;

  /** If a conversation has another name now, it says `from` and `to` which. */
  userChanged(user) {
    const key = `${user.id} ${user.account}`;
    const before = this.users.get(key);
    if (before && this.isMe(before))
      this.me = { ...this.me, nick: unmarked(user.nick) }; // renamed anywhere
    if (this.isMe(user)) this.away = user.away;
    const short = place(`@${unmarked(user.nick)}`);
    if (user.conversation)
      for (const other of this.users.values())
        if (other.short === short) other.conversation ??= place(`${short}@${other.node}`);
    if (user.online === false) this.users.delete(key);
    else this.users.set(key, { ...user, short });
    if (before?.short === short) return null;
    const to = user.conversation ?? short;
    const had = this.onceCalled(short) ?? this.onceCalled(to); // it is this user's now
    if (had) had.former = had.former.filter((name) => name !== short && name !== to);
    const room = before && this.rooms.get(before.conversation ?? before.short);
    return room?.peer === user.id ? this.rename(room, to) : null;
  }

  /** The conversation *old* goes on as *to*, where a line may have come already. */
  rename(old, to) {
    const room = this.room(to);
    this.rooms.delete(old.name);
    room.clear();
    room.peer = old.peer;
    room.former = [...old.former, old.name].slice(-MOST_FORMER);
    room.newest = Math.max(room.newest, old.newest);
    room.read = old.read;
    room.hot = room.unread += old.unread;
    for (const one of this.outbox) if (one.room === old.name) one.room = to;
    return { from: old.name, to };
  }

  /** The rooms, by name: all, and those that the user is in. */
  get listed() {
    const rooms = [...this.rooms.values()].filter(({ name }) => !isPrivate(name));
    return rooms.sort((a, b) => (a.name < b.name ? -1 : 1));
  }

  get joined() {
    return this.listed.filter((room) => room.joined);
  }

  /** With whom there is a conversation, then everybody else who is here; by name. */
  get people() {
    const people = new Map();
    for (const [name, room] of this.rooms)
      if (isPrivate(name) && (room.newest || room.lines.length))
        people.set(name, { name, nick: name.slice(1), room });
    for (const user of this.users.values()) {
      const name = user.conversation ?? user.short;
      if (!this.isMe(user))
        people.set(name, { ...people.get(name), name, nick: user.nick, user });
    }
    const isOpen = ({ room }) => Boolean(room);
    const compare = (a, b) => isOpen(b) - isOpen(a) || (a.name < b.name ? -1 : 1);
    return [...people.values()].sort(compare);
  }

  /** Where something waits that is not muted; who speaks to the user comes first. */
  get waiting() {
    const isWaiting = (room) =>
      !this.muted.has(room.name) && (room.hot || (room.joined && room.unread));
    const weight = (room) => (room.hot ? 2 : 0) + isPrivate(room.name);
    return [...this.rooms.values()]
      .filter(isWaiting)
      .sort((a, b) => weight(b) - weight(a));
  }

  /** How many lines wait that speak to the user. */
  get calls() {
    return this.waiting.reduce((calls, room) => calls + room.hot, 0);
  }

  /** The last line in *room* that the user may correct or take back. */
  lastOwn(room) {
    const isIt = (line) => this.isMine(line) && !line.redacted && line.kind !== "topic";
    return this.room(room).lines.findLast(isIt);
  }

  /**
   * What a room shows, from top to bottom: its lines, with the `news` of the cluster where
   * they happened, days, the "new" line, and what is being written.
   */
  rows(room, news) {
    const rows = [];
    const { lines } = room;
    const from = room.atStart ? 0 : Date.parse(lines[0]?.time);
    const isTold = ({ what }) => what !== "new" || !isPrivate(room.name);
    const events = news.filter((one) => one.time >= from && isTold(one));
    let [today, minute, isNew] = ["", 0, room.newAfter === null];
    const put = (row, time, isFirstNew = false) => {
      const day = new Date(time).toDateString();
      if (day !== today) rows.push({ kind: "day", key: day, time });
      if (isFirstNew) rows.push({ kind: "new", key: "new" });
      rows.push({ ...row, isSame: minute === Math.floor(time / 60000) });
      [today, minute] = [day, Math.floor(time / 60000)];
    };
    const tell = (one) =>
      put(
        { kind: "news", key: one.time, news: one, late: lateBy(one, news, lines) },
        one.time,
      );
    for (const line of lines) {
      const time = Date.parse(line.time);
      while (events[0]?.time < time) tell(events.shift());
      if (!room.shows(line)) continue;
      const isAfter = line.n > room.newAfter && !line.late && !this.isMine(line);
      put({ kind: "line", key: line.key ?? line.id, line }, time, !isNew && isAfter);
      isNew ||= isAfter;
    }
    if (!room.atEnd) return rows;
    events.forEach(tell);
    for (const one of this.outbox)
      if (one.room === room.name && !one.line)
        put({ kind: "written", key: one.token, one }, one.time);
    return rows;
  }
}

/** The lines that came late at the return *told*, and nearer to no other of the *news*. */
function lateBy(told, news, lines) {
  const isReturn = ({ what }) => what === "back";
  const isTheirs = ({ late, arrived }) => {
    if (!late) return false;
    const came = Date.parse(arrived);
    const gap = ({ time }) => Math.abs(came - time);
    const isNearer = (other) => isReturn(other) && gap(other) < gap(told);
    return gap(told) < LATE_MS && !news.some(isNearer);
  };
  return isReturn(told) ? lines.filter(isTheirs) : [];
}
