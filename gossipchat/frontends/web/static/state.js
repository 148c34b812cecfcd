/**
 * Chat state: rooms, people and messages, and the rows displayed for them.
 *
 * This module uses no DOM, clock or network, so the tests run it under Node.js.
 * Messages are the objects described in docs/reference/commands.md. They are replaced
 * rather than mutated, so components can detect changes by identity.
 */

import { mentions } from "./words.js";

/** Messages loaded per room. Loading more at one end evicts messages at the other. */
const MAX_MESSAGES = 400;

/** A lower limit while the user follows the end, since each message slows rendering. */
const MAX_MESSAGES_AT_END = 140;

const MAX_ROOMS = 10000;
const MAX_RECEIPTS = 200;
const MAX_FORMER_NAMES = 8;

/**
 * A late message that arrives this close to a member's reconnection is attributed to
 * it.
 */
const LATE_MS = 60000;

const CHAT_KINDS = ["say", "emote", "notice", "private"];

/** Whether `a` precedes `b` in the total order that all nodes display. */
const isBefore = (a, b) =>
  a.order === b.order
    ? a.author < b.author || (a.author === b.author && a.seq < b.seq)
    : a.order < b.order;

export const isDirect = (room) => room.startsWith("@");

/** Whether the name is that of a private room, which only its members can read. */
export const isPrivateRoom = (room) => room.startsWith("&");

/** Return the node's canonical name for a room or direct message conversation. */
export const conversationName = (text) =>
  casefold(isDirect(text) || isPrivateRoom(text) ? text : `#${text.replace(/^#/, "")}`);

/**
 * Apply Unicode case folding, which browsers lack: `Straße` becomes `strasse`, and `ı`
 * is unchanged.
 */
const casefold = (text) =>
  text
    .toLowerCase()
    .replace(/[^ -~ı]/gu, (character) => character.toUpperCase().toLowerCase())
    .normalize();

/** Strip the `~abcd` suffix that disambiguates a duplicate nick. */
const unmarked = (nick) => nick.replace(/~\w+$/, "");

/** A room or direct message conversation, with a contiguous range of its history. */
class Room {
  topic = "";
  joined = false;
  unread = 0;
  /** The number of unread mentions or direct messages. */
  unreadMentions = 0;
  /** The number of messages that arrived while the user was scrolled up. */
  below = 0;
  /** The arrival numbers of the last read message and of the newest message. */
  read = 0;
  newest = 0;
  /** The unread divider precedes the first message with a greater arrival number. */
  newAfter = null;
  messages = [];
  /** Whether history has been requested. No messages are loaded until then. */
  isRequested = false;
  /** Whether the loaded range includes the oldest and the newest message. */
  atStart = false;
  atEnd = true;
  /** The scroll anchor, maintained by `Log`. Null means the end of the room. */
  scrollPosition = null;
  /**
   * For direct messages: the peer's node ID and the conversation's names before nick
   * changes.
   */
  peer = null;
  former = [];

  constructor(name) {
    this.name = name;
  }

  /**
   * Messages from muted people are hidden, but a muted room shows its messages when
   * opened.
   */
  shows = ({ muted }) => !muted || muted === this.name;

  /** Drop the loaded messages so that they are fetched again. */
  clear() {
    const empty = { messages: [], isRequested: false, fetching: null, scrollPosition: null };
    Object.assign(this, empty, { atEnd: true, atStart: false });
  }

  /** Insert a newly arrived message if it falls within the loaded range. */
  add(message) {
    const { messages } = this;
    let at = messages.length;
    while (at > 0 && isBefore(message, messages[at - 1])) at -= 1;
    const isOutside =
      !this.isRequested ||
      (at === messages.length && !this.atEnd) ||
      (at === 0 && messages.length > 0 && !this.atStart);
    if (isOutside || !this.shows(message)) return;
    if (this.scrollPosition && messages.length >= 2 * MAX_MESSAGES)
      this.atEnd = false; // Retain what the user is reading, and fetch the rest later.
    else this.messages = [...messages.slice(0, at), message, ...messages.slice(at)];
    if (!this.scrollPosition && messages.length >= 1.25 * MAX_MESSAGES_AT_END)
      this.shorten("atStart", MAX_MESSAGES_AT_END);
  }

  /**
   * Merge a page of history. `side` is "older", "newer", or "all" for the initial page.
   * `isLast` means that there are no more pages in that direction.
   */
  addPage(page, side, isLast) {
    this.peer ??= page.at(-1)?.peer;
    const ids = new Set(page.map(({ id }) => id));
    const others = this.messages.filter(({ id }) => !ids.has(id));
    this.messages = [...page.filter(this.shows), ...others];
    this.messages.sort((a, b) => (isBefore(a, b) ? -1 : 1));
    this[side === "newer" ? "atEnd" : "atStart"] = isLast;
    this.shorten(side === "newer" ? "atStart" : "atEnd");
  }

  /** Evict messages from one end of the loaded range. */
  shorten(end, limit = MAX_MESSAGES) {
    if (this.messages.length <= limit) return;
    const [from, to] = end === "atStart" ? [-limit, undefined] : [0, limit];
    this.messages = this.messages.slice(from, to);
    this[end] = false;
  }

  /** Update the loaded messages from `page`. Unchanged messages retain their identity. */
  replace(page) {
    const now = new Map(page.map((message) => [message.id, message]));
    this.messages = this.messages.map((message) => {
      const updated = { ...now.get(message.id), key: message.key };
      const hasChanged =
        updated.id && JSON.stringify(updated) !== JSON.stringify({ ...message, key: message.key });
      return hasChanged ? updated : message;
    });
  }
}

/** The state of all conversations and users. */
export class Chat {
  me = { name: "", id: "", nick: "" };
  /** The user's away message, or null. */
  away = null;
  rooms = new Map();
  users = new Map();
  muted = new Set();
  receipts = new Map();
  /** Outgoing messages that have not yet appeared in their room. */
  outbox = [];
  /** The latest arrival number. A new connection resumes from it. */
  newest = null;

  room(name) {
    if (!this.rooms.has(name)) {
      const isIdle = (room) => !room.joined && !room.isRequested && !room.unreadMentions;
      if (this.rooms.size >= MAX_ROOMS)
        this.rooms.delete([...this.rooms.values()].find(isIdle)?.name);
      this.rooms.set(name, new Room(name));
    }
    return this.rooms.get(name);
  }

  isMine = (message) => message.author === this.me.id && message.nick === this.me.nick;

  /**
   * Return the conversation of `message`. Two people with the same nick have separate
   * conversations.
   */
  conversationOf = (message) => {
    const name = message.conversation ?? message.room;
    const renamed = message.peer && !this.rooms.has(name) && this.findByFormerName(name);
    return renamed && renamed.peer === message.peer ? renamed.name : name;
  };

  findByFormerName = (name) => [...this.rooms.values()].find(({ former }) => former.includes(name));

  /**
   * Resolve `text` to a conversation name. A person may be `@NICK~abcd` or
   * `@NICK@NODE`. A bare nick is left for the node to resolve, since it also knows
   * offline users.
   */
  named(text) {
    // A member of &family who omits the prefix must not end up in the public #family.
    if (/^[^#&@]/.test(text) && this.rooms.get(conversationName(`&${text}`))?.readers) text = `&${text}`;
    const name = this.rooms.has(text) ? text : conversationName(text);
    if (!/^@.+[~@]/.test(name) || this.rooms.get(name)?.newest) return name;
    const spellings = ({ id, short, node }) =>
      [`${short}~${id.slice(0, 4)}`, `${short}@${node}`].map(conversationName);
    const candidates = this.people.filter(({ user }) => user && spellings(user).includes(name));
    return candidates.length === 1 ? candidates[0].name : name;
  }

  /**
   * Return the target for new messages. If every message in `@bob` belongs to one of
   * several Bobs, that Bob is the target.
   */
  sendTarget({ name, messages }) {
    const [exact, other] = new Set(messages.map(this.conversationOf));
    return !other && exact?.startsWith(`${name}@`) ? exact : name;
  }

  /** Whether `message` is from someone else and mentions the user. */
  mentionsMe = (message) =>
    !message.muted && !this.isMine(message) && mentions(message.edited ?? message.text, this.me.nick);

  /**
   * Handle an incoming message. `seen` is the room whose end is visible, if any.
   *
   * The result may name a room that needs reloading (`stale`) or a room in which the
   * user was mentioned or sent a direct message (`mentioned`).
   */
  receiveMessage(message, seen = null) {
    this.newest = message.n;
    const name = this.conversationOf(message);
    if (!name) return {};
    const room = this.room(name);
    room.peer = message.peer;
    const isLoaded = (id) => room.messages.some((other) => other.id === id);
    if (message.kind === "void") {
      // Do not match by ID, which a fork may have changed.
      const matches = (other) => ["author", "seq", "order"].every((by) => other[by] === message[by]);
      room.messages = room.messages.filter((other) => !matches(other));
      return { stale: room };
    }
    if (message.target)
      return { stale: isLoaded(message.target) || message.kind === "redact" ? room : null };
    if (message.kind === "tagmsg") return {}; // Only IRC clients use these.
    if (this.isMine(message)) message = this.arrived(message, name);
    const isCounted = message.n <= room.newest; // Counted by the node; see `marked`.
    room.newest = Math.max(room.newest, message.n);
    if (!isLoaded(message.id)) room.add(message);
    const isUnread = !message.muted && !this.isMine(message) && CHAT_KINDS.includes(message.kind);
    if (!isUnread || isCounted || seen === room) return {};
    const isMention = isDirect(name) || this.mentionsMe(message);
    room.unread += 1;
    room.unreadMentions += isMention;
    room.below += room.scrollPosition !== null;
    return { mentioned: isMention && !message.late ? room : null };
  }

  /**
   * Match one of our messages to its outbox entry and reuse that row's key, so that the
   * row does not jump or get announced twice. The message may arrive before the node's
   * response.
   */
  arrived(message, room) {
    const matches = (pending) =>
      pending.id === message.id ||
      (pending.isSent &&
        !pending.id &&
        !pending.target &&
        !pending.messageId &&
        pending.room === room &&
        pending.text === message.text);
    const written = this.outbox.find(matches);
    if (!written) return message;
    written.messageId = message.id;
    if (written.id) this.outbox = this.outbox.filter((pending) => pending !== written);
    return { ...message, key: written.token };
  }

  /** Record that the node persisted the outbox entry `written` as message `id`. */
  written(written, id) {
    const room = this.room(written.room);
    const isLoaded = room.messages.some((message) => message.id === id);
    written.id = id;
    if (written.messageId !== id) written.messageId = null; // An earlier match by text was wrong.
    if (isLoaded || !room.atEnd || !room.isRequested)
      this.outbox = this.outbox.filter((pending) => pending !== written);
  }

  /** Mark `room` as read. Returns whether the read mark advanced. */
  seen(room) {
    Object.assign(room, { unread: 0, unreadMentions: 0, below: 0 });
    const hasAdvanced = room.newest > room.read;
    room.read = Math.max(room.read, room.newest);
    return hasAdvanced;
  }

  /**
   * Apply a read mark from any frontend. The initial marks include `unread` counts, and
   * `found` holds recent messages that match the user's nick. Later calls report a mark
   * that moved.
   */
  marked({ room: name, n, unread, newest }, found = []) {
    if (isDirect(name) && this.findByFormerName(name)) return;
    const room = this.room(name);
    room.read = n;
    const isMention = (message) => message.room === name && message.n > n && this.mentionsMe(message);
    const unreadMentions = isDirect(name) ? unread : found.filter(isMention).length;
    // The node counts each of a peer's nicks separately.
    if (unread === undefined || room.former.length) {
      if (n >= room.newest) Object.assign(room, { unread: 0, unreadMentions: 0 });
    } else if (room.newest > newest) {
      // More arrived since the node counted.
      room.unread = Math.max(room.unread, unread);
      room.unreadMentions = Math.max(room.unreadMentions, unreadMentions);
    } else Object.assign(room, { unread, newest, unreadMentions });
  }

  /** Update the member list of a private room. */
  readersChanged(readers) {
    Object.assign(this.room(readers.room), { readers, joined: readers.members.length > 0 });
  }

  /** Store a delivery receipt, evicting the oldest if the cache is full. */
  addReceipt(receipt) {
    this.receipts.delete(receipt.id);
    this.receipts.set(receipt.id, receipt);
    if (this.receipts.size > MAX_RECEIPTS)
      this.receipts.delete(this.receipts.keys().next().value);
  }

  /**
   * Return the best known receipt for a message. Receipts are cumulative within a feed,
   * and are requested only for the last of several messages.
   */
  receiptOf({ id, seq, room = "" }) {
    const among = isPrivateRoom(room) ? room : undefined;
    const feed = id.slice(0, id.lastIndexOf("/") + 1);
    let best = null;
    for (const [other, receipt] of this.receipts)
      if (other.startsWith(feed) && Number(other.slice(feed.length)) >= seq)
        if (receipt.room === among && !(best?.have.length >= receipt.have.length))
          best = receipt;
    return best;
  }

  /** Whether a user is the local user, ignoring any `~abcd` suffix on the nick. */
  isMe = ({ id, nick }) => id === this.me.id && unmarked(nick) === this.me.nick;

  /** Apply a user update. Returns `{from, to}` if it renames a conversation. */
  userChanged(user) {
    const key = `${user.id} ${user.account}`;
    const before = this.users.get(key);
    if (before && this.isMe(before))
      this.me = { ...this.me, nick: unmarked(user.nick) }; // Renamed in any frontend.
    if (this.isMe(user)) this.away = user.away;
    const short = conversationName(`@${unmarked(user.nick)}`);
    if (user.conversation)
      for (const other of this.users.values())
        if (other.short === short) other.conversation ??= conversationName(`${short}@${other.node}`);
    if (user.online === false) this.users.delete(key);
    else this.users.set(key, { ...user, short });
    if (before?.short === short) return null;
    const to = user.conversation ?? short;
    // This user now owns the name.
    const previousOwner = this.findByFormerName(short) ?? this.findByFormerName(to);
    if (previousOwner) previousOwner.former = previousOwner.former.filter((name) => name !== short && name !== to);
    const room = before && this.rooms.get(before.conversation ?? before.short);
    return room?.peer === user.id ? this.rename(room, to) : null;
  }

  /** Rename the conversation `old` to `to`, which may already have received a message. */
  rename(old, to) {
    const room = this.room(to);
    this.rooms.delete(old.name);
    room.clear();
    room.peer = old.peer;
    room.former = [...old.former, old.name].slice(-MAX_FORMER_NAMES);
    room.newest = Math.max(room.newest, old.newest);
    room.read = old.read;
    room.unreadMentions = room.unread += old.unread;
    for (const pending of this.outbox) if (pending.room === old.name) pending.room = to;
    return { from: old.name, to };
  }

  /** All rooms, sorted by name, excluding direct messages. */
  get listed() {
    const rooms = [...this.rooms.values()].filter(({ name }) => !isDirect(name));
    return rooms.sort((a, b) => (a.name < b.name ? -1 : 1));
  }

  get joined() {
    return this.listed.filter((room) => room.joined);
  }

  /**
   * People with an existing conversation, then other online users, each sorted by name.
   */
  get people() {
    const people = new Map();
    const hasUnsent = (name) => this.outbox.some(({ room }) => room === name);
    for (const [name, room] of this.rooms)
      if (isDirect(name) && (room.newest || room.messages.length || hasUnsent(name)))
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

  /**
   * Unmuted conversations with unread messages. Direct messages and mentions come
   * first.
   */
  get waiting() {
    const isWaiting = (room) =>
      !this.muted.has(room.name) && (room.unreadMentions || (room.joined && room.unread));
    const weight = (room) => (room.unreadMentions ? 2 : 0) + isDirect(room.name);
    return [...this.rooms.values()]
      .filter(isWaiting)
      .sort((a, b) => weight(b) - weight(a));
  }

  /** The total number of unread mentions and direct messages. */
  get mentionCount() {
    return this.waiting.reduce((mentionCount, room) => mentionCount + room.unreadMentions, 0);
  }

  /** Return the user's last message in `room` that can be edited or deleted. */
  lastSentMessage(room) {
    const matches = (message) => this.isMine(message) && !message.redacted && message.kind !== "topic";
    return this.room(room).messages.findLast(matches);
  }

  /**
   * Return a room's rows from top to bottom: messages interleaved with membership
   * `updates`, day dividers and the unread divider, followed by pending messages.
   */
  rows(room, updates) {
    const rows = [];
    const { messages } = room;
    const from = room.atStart ? 0 : Date.parse(messages[0]?.time);
    const isShown = ({ type }) => type !== "new" || !isDirect(room.name);
    const events = updates.filter((update) => update.time >= from && isShown(update));
    let [today, minute, isNew] = ["", 0, room.newAfter === null];
    const addRow = (row, time, isFirstNew = false) => {
      const day = new Date(time).toDateString();
      if (day !== today) rows.push({ kind: "day", key: day, time });
      if (isFirstNew) rows.push({ kind: "new", key: "new" });
      rows.push({ ...row, isSame: minute === Math.floor(time / 60000) });
      [today, minute] = [day, Math.floor(time / 60000)];
    };
    const addUpdate = (update) =>
      addRow(
        { kind: "news", key: update.time, update, late: lateMessagesFor(update, updates, messages) },
        update.time,
      );
    for (const message of messages) {
      const time = Date.parse(message.time);
      while (events[0]?.time < time) addUpdate(events.shift());
      if (!room.shows(message)) continue;
      const isAfter = message.n > room.newAfter && !message.late && !this.isMine(message);
      addRow({ kind: "line", key: message.key ?? message.id, message }, time, !isNew && isAfter);
      isNew ||= isAfter;
    }
    if (!room.atEnd) return rows;
    events.forEach(addUpdate);
    for (const one of this.outbox)
      if (one.room === room.name && !one.messageId && (!one.target || one.refusal))
        addRow({ kind: "written", key: one.token, one }, one.time);
    return rows;
  }
}

/**
 * Return the late messages whose arrival is closer to the reconnection `update` than to
 * any other.
 */
function lateMessagesFor(update, updates, messages) {
  const isReturn = ({ type }) => type === "back";
  const isAttributed = ({ late, arrived }) => {
    if (!late) return false;
    const arrivedAt = Date.parse(arrived);
    const gap = ({ time }) => Math.abs(arrivedAt - time);
    const isNearer = (other) => isReturn(other) && gap(other) < gap(update);
    return gap(update) < LATE_MS && !updates.some(isNearer);
  };
  return isReturn(update) ? messages.filter(isAttributed) : [];
}
