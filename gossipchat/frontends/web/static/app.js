/**
 * The page: the node tells something, it becomes state, and the state is drawn.
 *
 * What is drawn gets the one `App`. It knows the parts that do things: `history`,
 * `speaker`, `memory` and the `connection`.
 */

import { Memory, isLooking, linkKey, listen, notify } from "./browser.js";
import { RoomView } from "./chat.js";
import { ClusterView } from "./cluster.js";
import { Help } from "./commands.js";
import { Connection } from "./connection.js";
import { History } from "./history.js";
import { Invite } from "./invite.js";
import { Cluster } from "./members.js";
import { button } from "./parts.js";
import { html, render } from "./preact.js";
import { NewPrivateRoom, Readers } from "./private.js";
import { Finder, Sidebar } from "./rooms.js";
import { Speaker } from "./speaker.js";
import { Chat, isPrivate, isSealed } from "./state.js";
import { clock, nameOf, plain } from "./words.js";

const LOBBY = "#lobby";
const DRAW_MS = 16;
const NEWS_MS = 120;
/** What the node tells is drawn no more often than that: typing comes first. */

class App {
  chat = new Chat();
  cluster = new Cluster("");
  history = new History(this);
  speaker = new Speaker(this);

  // What the user has before them
  room = null;
  view = "chat";
  /** On a small screen: "chat", "rooms" or "cluster". */
  dialog = null;
  /** The words with which the finder opens next. */
  sought = "";
  menu = null;
  /** The line whose menu is open. */
  chosen = null;
  /** The line of which the picture shows who has it, if not the last own one. */
  problem = null;
  filter = "";
  /** Of the table of members; also: `member`, the open one, and `isUnfolded`. */

  constructor() {
    const url = new URL("socket", location.href.replace(/^http/, "ws"));
    this.connection = new Connection(url, linkKey(), {
      opened: (hello) => this.opened(hello),
      changed: (how, why) => this.set({ how, why, changedAt: Date.now() }),
    });
    listen(this);
    setInterval(() => this.draw(this.askForLast()), 10000); // "4 min" becomes "5 min"
  }

  // --- what the node tells ---------------------------------------------------------

  /** A new connection: ask for all there is, and for what was missed. */
  async opened({ name, id, nick }) {
    const { chat, connection } = this;
    if (chat.me.id && chat.me.id !== id) return location.reload();
    chat.me = { name, id, nick };
    chat.users.clear();
    this.cluster = new Cluster(name, this.cluster.news);
    if (!this.room) {
      this.begin();
      clearTimeout(this.drawing); // drawing an empty room would only delay its lines
      this.drawing = setTimeout(() => this.drawNow(), NEWS_MS);
    }
    this.ask("login");
    if (chat.away) this.ask("away", { text: chat.away });
    for (const room of chat.joined) this.join(room);
    const lines = await this.ask("tail", { last: 1 });
    if (!lines) return; // lost again
    const n = lines[0]?.n ?? 0;
    if (n < chat.newest) return location.reload(); // the node has another database
    chat.newest ??= n;
    const { socket } = connection;
    await this.history.fetch(chat.room(this.room), "all");
    this.drawNow(); // what was said is there before hundreds of members are
    if (socket !== connection.socket) return;
    const follow = (what, fields, then) =>
      connection.follow(what, fields, (one) => {
        then(one);
        this.drawNews();
      });
    follow("tail", { follow: true, since: chat.newest }, (line) => this.said(line));
    follow("members", { follow: true }, (member) => this.memberChanged(member));
    follow("users", { follow: true }, (user) => this.userChanged(user));
    follow("status", { follow: true }, (status) => (this.cluster.status = status));
    follow("private_rooms", { follow: true }, (readers) => this.readersChanged(readers));
    follow("receipts", {}, (receipt) => chat.got(receipt));
    await this.readMarks();
    follow("marks", { follow: true }, (mark) => chat.marked(mark));
    this.listRooms();
    this.mute();
    this.speaker.send();
  }

  /** What this browser remembers, before anything is shown. */
  begin() {
    this.memory = new Memory(this.chat.me.id);
    for (const name of this.memory.recall("rooms", [LOBBY]))
      this.chat.room(name).joined = true;
    this.speaker.restore();
    this.go(this.memory.recall("room", LOBBY));
  }

  said(line) {
    const room = this.chat.room(this.room);
    const isSeen = this.isReading && room.place === null;
    const { anew, called } = this.chat.said(line, isSeen ? room : null);
    if (anew) this.history.refresh(anew);
    // After a split the topic that comes last need not be the one that counts.
    if (line.kind === "topic") this.listRoomsSoon();
    if (called && !isLooking()) notify(this, line, called.name);
  }

  /** A conversation follows a new nick, with what is being written there. */
  userChanged(user) {
    const { from, to } = this.chat.userChanged(user) ?? {};
    if (!to) return;
    const draft = this.memory.recall(`draft ${from}`);
    if (draft) this.speaker.putBack(to, draft);
    this.memory.keep(`draft ${from}`, null);
    if (this.room !== from && this.room !== to) return;
    const isTyping = document.activeElement === this.box;
    this.speaker.edit(null);
    this.room = to;
    this.drawNow();
    if (isTyping) this.box.focus();
    this.memory.keep("room", to);
    this.history.fetch(this.chat.room(to), "all");
  }

  readersChanged(readers) {
    this.chat.readersChanged(readers);
    if (readers.state === "invited") this.listRoomsSoon(); // for its topic
  }

  /** The user has made a private room, unless the node has declined. */
  founded(readers) {
    if (!readers) return;
    this.readersChanged(readers);
    this.go(readers.room);
    this.set({ dialog: "readers" });
  }

  memberChanged(member) {
    if (!["back", "new"].includes(this.cluster.memberChanged(member))) return;
    clearTimeout(this.asking);
    this.asking = setTimeout(() => this.askForLast(), 1500); // it gets it now
  }

  /** Until these are here nothing counts as read, or nobody would know what is new. */
  async readMarks() {
    const search = { words: this.chat.me.nick, limit: 100, display: true };
    const found = await this.connection.ask("search", search).catch(() => []);
    for (const mark of await this.ask("marks", {}, [])) this.chat.marked(mark, found);
    const room = this.chat.room(this.room);
    if (!this.hasMarks) room.newAfter = (room.unread && room.read) || null;
    this.set({ hasMarks: true });
  }

  listRoomsSoon() {
    this.listing ??= setTimeout(() => {
      this.listing = null;
      this.listRooms();
    }, 100);
  }

  async listRooms() {
    for (const { room, ...about } of await this.ask("rooms", {}, []))
      Object.assign(this.chat.room(room), about);
    this.draw();
  }

  /** Ask the node; where it declines, the user reads why, and *otherwise* is given. */
  async ask(what, fields, otherwise = null) {
    try {
      return await this.connection.ask(what, fields);
    } catch (refusal) {
      if (refusal.kind !== "lost") this.tell(refusal.message);
      return otherwise;
    }
  }

  // --- rooms -----------------------------------------------------------------------

  /** Look into a room, or talk with `@NICK`. */
  go(text) {
    const name = this.chat.named(text);
    const room = this.chat.room(name);
    this.set({ view: "chat" });
    if (name === this.room) return room;
    if (this.speaker.editing) this.speaker.edit(null);
    if (this.room) this.chat.room(this.room).newAfter = null;
    room.newAfter = (room.unread && room.read) || null;
    this.set({ room: name, menu: null, chosen: null, problem: null });
    this.memory.keep("room", name);
    if (!isPrivate(name) && !room.joined) this.join(room);
    this.history.fetch(room, "all");
    return room;
  }

  /** Be in *room* from now on, unless the node says that no room can have its name. */
  async join(room) {
    if (isSealed(room.name)) return; // the node says who is in those
    this.keepJoined(room, true);
    try {
      await this.connection.ask("join", { room: room.name });
    } catch ({ kind, message }) {
      if (kind === "usage") {
        this.keepJoined(room, false);
        if (this.room === room.name) this.go(LOBBY);
        this.chat.rooms.delete(room.name);
      }
      if (kind !== "lost") this.tell(message);
    }
  }

  leave(name) {
    this.ask("part", { room: name });
    this.keepJoined(this.chat.room(name), false);
    this.go(LOBBY);
  }

  keepJoined(room, isJoined) {
    room.joined = isJoined;
    const names = this.chat.joined.map(({ name }) => name);
    this.memory.keep("rooms", names.filter((name) => !isSealed(name)));
  }

  /** To the room above or below in the list. */
  step(by) {
    const names = [...this.chat.joined, ...this.chat.people].map(({ name }) => name);
    this.go(names.at((names.indexOf(this.room) + by) % names.length));
  }

  /** Mute or unmute *room*; without one, only see what is muted. */
  async mute(room, isMuted = true) {
    const answer = await this.ask(isMuted ? "mute" : "unmute", { room });
    if (answer) this.chat.muted = new Set(answer.muted);
    if (answer && room && isPrivate(room)) {
      for (const one of this.chat.rooms.values()) one.clear();
      this.history.fetch(this.chat.room(this.room), "all");
    }
    this.draw();
  }

  /** Whether the user sees the chat: on a phone, the rooms or the cluster may hide it. */
  get isReading() {
    return isLooking() && (this.view === "chat" || this.box?.offsetParent !== null);
  }

  /** The user has *room* before their eyes, up to its end. */
  seeEnd(room) {
    if (!this.hasMarks || !isLooking() || this.room !== room.name) return;
    if (room.unread) this.draw();
    if (!this.chat.seen(room)) return;
    for (const place of [room.name, ...room.former]) {
      const name = place.replace(/^(@[^@]+)@.*/, "$1"); // marks are kept by nick
      this.ask("read", { room: name, n: room.read });
    }
  }

  /** What comes from now on is new to who looks at something else. */
  lookAway() {
    const room = this.chat.rooms.get(this.room);
    if (room?.place === null) room.newAfter = this.chat.newest;
  }

  escape() {
    if (this.menu) this.set({ menu: null });
    else if (this.speaker.editing) this.speaker.edit(null);
    else this.history.toEnd(this.chat.room(this.room));
    this.box.focus();
  }

  // --- who has a line --------------------------------------------------------------

  get shownLine() {
    const { chat } = this;
    const isOwn = (line) => chat.isMine(line) && chat.receiptOf(line);
    return this.chosen ?? chat.room(this.room).lines.findLast(isOwn);
  }

  choose(line) {
    this.set({ chosen: line, view: line ? "cluster" : this.view });
    if (line) this.askWhoHas(line);
  }

  /** How far has the chosen line got, or the last own one, unless all have it? */
  askForLast() {
    const line = this.chosen ?? (this.room && this.chat.lastOwn(this.room));
    const receipt = line && this.chat.receiptOf(line);
    const haveAll = receipt?.members > 1 && receipt.have.length >= receipt.of;
    if (line && !haveAll && !document.hidden) this.askWhoHas(line);
  }

  async askWhoHas({ id }) {
    const receipt = await this.connection.ask("receipt", { target: id }).catch(() => {});
    if (receipt) this.chat.got({ id, ...receipt });
    this.draw();
  }

  // --- drawing ---------------------------------------------------------------------

  set(what) {
    Object.assign(this, what);
    this.draw();
  }

  /** Tell the user a sentence, above the box. */
  tell = (problem) => this.set({ problem });

  /** Draw what has changed, together with what changes in the same moment. */
  draw() {
    this.drawing ??= setTimeout(() => this.drawNow(), DRAW_MS);
  }

  drawNews() {
    const pause = Math.max(DRAW_MS, this.drawnAt + NEWS_MS - performance.now());
    this.drawingNews ??= setTimeout(() => this.drawNow(), pause);
  }

  drawNow() {
    clearTimeout(this.drawing);
    clearTimeout(this.drawingNews);
    this.drawing = this.drawingNews = null;
    render(html`<${Page} app=${this} />`, document.body);
    this.drawnAt = performance.now();
    if (!this.history.isPast) return;
    this.history.isPast = false;
    this.drawNews();
  }
}

const AWAY = {
  lost: "Reconnecting… Messages will be sent automatically.",
  silent: "This node is not responding.",
};

const DIALOGS = {
  finder: Finder,
  help: Help,
  invite: Invite,
  private: NewPrivateRoom,
  readers: Readers,
};

function Page({ app }) {
  const { chat, cluster, dialog, how, view } = app;
  const { calls, me } = chat;
  if (!app.room || how === "closed")
    return html`<p class="wait" role="status">
      ${how === "lost" && "Can't connect to gossipchat. Is the node running?"}${app.why}
    </p>`;
  document.title = `${calls ? `(${calls}) ` : ""}${nameOf(app.room)} · ${nameOf(me.nick)}`;
  const summary = AWAY[how]
    ? { isBad: true, text: `${AWAY[how]} (since ${clock(app.changedAt)})` }
    : cluster.summary(Date.now());
  const isAlone = cluster.members.size === 1;
  const tab = (name, title) =>
    html`<button
      aria-current=${view === name ? "page" : null}
      onClick=${() => app.set({ view: name })}
    >
      ${title}
    </button>`;
  return html`
    <div class=${`page show-${view}`}>
      <header class=${summary.isBad ? "bad" : ""}>
        <b><bdi>${nameOf(me.nick)}</bdi></b>
        <p role="status">${plain(summary.text)}</p>
        ${chat.away && button("Clear away status", () => app.ask("away"), "act")}
        ${isAlone && button("Invite or join", () => app.set({ dialog: "invite" }), "send")}
        <button class="find" onClick=${() => app.set({ dialog: "finder" })}>
          Search<span> or jump to a room <kbd>Ctrl K</kbd></span>
        </button>
        <button
          class="find"
          aria-label="Help and settings"
          onClick=${() => app.set({ dialog: "help" })}
        >
          ?
        </button>
      </header>
      <${Sidebar} app=${app} />
      <${RoomView} app=${app} room=${chat.room(app.room)} />
      <${ClusterView} app=${app} />
      <nav class="tabs" aria-label="Views">
        ${tab("chat", "Chat")} ${tab("rooms", calls ? `Rooms (${calls})` : "Rooms")}
        ${tab("cluster", "Cluster")}
      </nav>
      ${dialog && html`<${DIALOGS[dialog]} app=${app} />`}
    </div>
  `;
}

new App();
