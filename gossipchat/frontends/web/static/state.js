/**
 * The conversations, people and messages that the node has sent, and their rows.
 *
 * The node decides what is unread, what is a mention and how things are ordered. This
 * module only stores its objects (docs/reference/api.md). Messages are replaced rather
 * than mutated, so components can detect changes by identity.
 *
 * There is no DOM, clock or network here, so the tests run it under Node.js.
 */

/** Messages loaded per room. Loading more at one end evicts messages at the other. */
const MAX_MESSAGES = 400;

/** A lower limit while the user follows the end, since each message slows rendering. */
const MAX_MESSAGES_AT_END = 140;

const MAX_ROOMS = 10000;
const MAX_RECEIPTS = 200;
const MAX_CHANGES = 1000;

/**
 * A late message that arrives this close to a member's reconnection is attributed to
 * it.
 */
const LATE_MS = 60000;

const bySortKey = (a, b) => (a.sort_key < b.sort_key ? -1 : 1);
const withQuote = (reply, quote) => (quote ? { ...reply, quote } : reply);
const byName = (a, b) => (a.name < b.name ? -1 : 1);

/**
 * A conversation, with a contiguous range of its history. The fields of the node's
 * latest `conversations` item are copied onto it.
 */
class Room {
  topic = "";
  is_listed = false;
  unread = 0;
  mentions = 0;
  read = 0;
  newest = 0;
  /** Whether the room is in the node's directory of rooms. */
  isInDirectory = false;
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
  /** Recent changes to messages, by ID. A page that is in flight may lack them. */
  changes = new Map();
  /** Likewise, the recent quotes for replies, by the ID of the quoted message. */
  quotes = new Map();

  constructor(id, isSenderMuted) {
    Object.assign(this, { id, name: id, isSenderMuted });
  }

  /**
   * Messages from muted people are hidden, but a muted conversation shows its messages
   * when opened.
   */
  shows = ({ sender, is_muted }) =>
    sender === this.person || !(this.isSenderMuted(sender) ?? (is_muted && !this.is_muted));

  /** Drop the loaded messages so that they are fetched again. */
  clear() {
    const empty = { messages: [], isRequested: false, fetching: null, scrollPosition: null };
    Object.assign(this, empty, { atEnd: true, atStart: false });
  }

  /** Insert a newly arrived message if it falls within the loaded range. */
  add(message) {
    const { messages } = this;
    let at = messages.length;
    while (at > 0 && message.sort_key < messages[at - 1].sort_key) at -= 1;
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
    page = page.map((message) => this.changes.get(message.id) ?? message);
    page = page.map((message) => withQuote(message, this.quotes.get(message.reply_to)));
    this.changes.clear();
    this.quotes.clear();
    const ids = new Set(page.map(({ id }) => id));
    const others = this.messages.filter(({ id }) => !ids.has(id));
    this.messages = [...page.filter(this.shows), ...others];
    this.messages.sort(bySortKey);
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

  /** Apply the result of an edit, a reaction or a deletion. */
  change(message) {
    this.replace([message]);
    if (this.fetching && this.changes.size < MAX_CHANGES) this.changes.set(message.id, message);
  }

  /** Update the quote in the replies to a message that has changed or arrived late. */
  requote({ id, as_quote: quote }) {
    if (!quote) return;
    this.messages = this.messages.map((reply) => (reply.reply_to === id ? withQuote(reply, quote) : reply));
    if (this.fetching && this.quotes.size < MAX_CHANGES) this.quotes.set(id, quote);
  }

  /** Update the loaded messages from `page`. Unchanged messages retain their identity. */
  replace(page) {
    const now = new Map(page.map((message) => [message.id, message]));
    this.messages = this.messages.map((message) => {
      if (!now.has(message.id)) return message;
      const updated = { ...now.get(message.id), key: message.key };
      const hasChanged = JSON.stringify(updated) !== JSON.stringify({ ...message, key: message.key });
      return hasChanged ? updated : message;
    });
  }
}

/** The state of all conversations and people. */
export class Chat {
  /** The node's greeting, which identifies the node and the user. */
  me = {};
  /** Conversations and people, by ID. */
  rooms = new Map();
  people = new Map();
  commands = [];
  receipts = new Map();
  /** Typed text that the node has not handled, or that has not yet appeared. */
  outbox = [];
  /** The latest arrival number. A new connection resumes from it. */
  newest = null;

  /** Return the conversation with this ID, after applying `fields` to it. */
  room(id, fields = {}) {
    if (!this.rooms.has(id)) {
      const isIdle = (room) => !room.is_listed && !room.isRequested;
      if (this.rooms.size >= MAX_ROOMS) this.rooms.delete([...this.rooms.values()].find(isIdle)?.id);
      this.rooms.set(id, new Room(id, (sender) => this.people.get(sender)?.is_muted));
    }
    return Object.assign(this.rooms.get(id), fields);
  }

  roomOf = (message) => this.room(message.conversation, { name: message.room });

  roomWith = ({ conversation, id, nick }) =>
    this.room(conversation, { kind: "direct", person: id, name: `@${nick}` });

  get self() {
    return this.people.get(this.me.person) ?? { nick: this.me.nick, away: null };
  }

  /** Replace the directory with the result of a `rooms` request. */
  setDirectory(listing) {
    for (const room of this.rooms.values()) room.isInDirectory = false;
    for (const { room, kind, topic, is_archived } of listing) {
      const known = this.room(room, { isInDirectory: true });
      if (!known.is_listed) Object.assign(known, { kind, topic, is_archived });
    }
  }

  /** Store a person. Returns the previous record, if there is one. */
  personChanged(person) {
    const before = this.people.get(person.id);
    this.people.set(person.id, person);
    if (this.rooms.has(person.conversation)) this.roomWith(person);
    return before;
  }

  /** Apply a message from the `tail` stream. Returns its conversation. */
  receiveMessage(message) {
    this.newest = message.n;
    const room = this.roomOf(message);
    if (message.is_own) message = this.arrived(message);
    if (message.updated) room.change(message.updated);
    room.requote(message.updated ?? message);
    if (message.target || message.kind === "tagmsg") return room; // Only IRC shows tags.
    if (room.messages.some(({ id }) => id === message.id)) room.change(message);
    else room.add(message);
    return room;
  }

  /**
   * Match one of our messages to its outbox entry and reuse that row's key, so that the
   * row does not jump or get announced twice. The message may arrive before the node's
   * response.
   */
  arrived(message) {
    const awaited = this.outbox.find(({ isSent, id }) => isSent && !id);
    awaited?.arrivals.add(message.id);
    const isSameText = awaited?.room === message.conversation && awaited.text === message.text && !awaited.isHidden;
    const pending = this.outbox.find(({ id }) => id === message.id) ?? (isSameText && awaited);
    if (!pending) return message;
    if (pending.id) this.remove(pending);
    else pending.isHidden = true;
    return { ...message, key: pending.token };
  }

  /** Record that the node has handled an outbox entry, and sent message `id`, if any. */
  written(pending, id) {
    const room = this.room(pending.room);
    const hasArrived = pending.arrivals.has(id) || room.messages.some((message) => message.id === id);
    pending.id = id;
    pending.isHidden = false; // A match by text may have been another window.
    if (!id || hasArrived || !room.atEnd || !room.isRequested) this.remove(pending);
  }

  remove(pending) {
    this.outbox = this.outbox.filter((other) => other !== pending);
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
  receiptOf({ id, conversation }) {
    const among = this.rooms.get(conversation)?.kind === "private" ? conversation : null;
    const feed = id.slice(0, id.lastIndexOf("/") + 1);
    const seq = Number(id.slice(feed.length));
    let best = null;
    for (const [other, receipt] of this.receipts)
      if (other.startsWith(feed) && Number(other.slice(feed.length)) >= seq)
        if ((receipt.room ?? null) === among && !(best?.have.length >= receipt.have.length))
          best = receipt;
    return best;
  }

  /** The conversations that the sidebar shows, in its three sections. */
  get sections() {
    const unsent = new Set(this.outbox.map(({ room }) => room));
    const all = [...this.rooms.values()];
    const listed = all.filter((room) => room.is_listed && !room.is_archived).sort(bySortKey);
    const isMine = (room) => room.is_joined || room.kind === "private";
    const rooms = listed.filter((room) => room.kind !== "direct" && isMine(room));
    const isAvailable = (room) => room.isInDirectory && !room.is_archived;
    const shown = new Set(rooms);
    const isOther = (room) => room.is_listed ? !room.is_archived : isAvailable(room);
    const otherRooms = all
      .filter((room) => room.kind !== "direct" && !shown.has(room) && (isOther(room) || unsent.has(room.id)))
      .sort(byName);

    const isPresent = (person) => !person.is_removed && (person.online || person.kind !== "guest");
    const isContact = (person) =>
      !this.rooms.get(person.conversation)?.is_listed &&
      ((!person.is_self && isPresent(person)) || unsent.has(person.conversation));
    const contacts = [...this.people.values()]
      .filter(isContact)
      .sort((a, b) => b.online - a.online || (a.nick < b.nick ? -1 : 1))
      .map(this.roomWith);
    return { rooms, otherRooms, people: [...listed.filter(({ kind }) => kind === "direct"), ...contacts] };
  }

  /** Unmuted conversations with unread messages. Those with mentions come first. */
  get waiting() {
    const isWaiting = (room) => room.is_listed && !room.is_muted && (room.mentions || (room.is_joined && room.unread));
    const compare = (a, b) => Boolean(b.mentions) - Boolean(a.mentions) || bySortKey(a, b);
    return [...this.rooms.values()].filter(isWaiting).sort(compare);
  }

  /** Return the user's last message in `room` that can be edited. */
  lastSentMessage = (room) =>
    room.messages.findLast(({ is_own, redacted, summary }) => is_own && !redacted && !summary);

  /**
   * Return a room's rows from top to bottom: messages interleaved with membership
   * `updates`, day dividers and the unread divider, followed by pending messages.
   */
  rows(room, updates) {
    const rows = [];
    const { messages } = room;
    const from = room.atStart ? 0 : Date.parse(messages[0]?.time);
    const isShown = ({ type }) => type !== "new" || room.kind !== "direct";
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
      const isAfter = message.n > room.newAfter && !message.late && !message.is_own;
      addRow({ kind: "line", key: message.key ?? message.id, message }, time, !isNew && isAfter);
      isNew ||= isAfter;
    }
    if (!room.atEnd) return rows;
    events.forEach(addUpdate);
    for (const one of this.outbox)
      if (one.room === room.id && !one.isHidden && (!one.editing || one.refusal))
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
