/**
 * Entry point of the web UI. Events from the node update the state, which is then
 * rendered.
 *
 * Components receive the single `App`, which owns `history`, `speaker`, `storage` and
 * `connection`.
 */

import { BrowserStorage, isWindowActive, linkKey, listen, notify } from "./browser.js";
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
import { Chat, isDirect, isPrivateRoom } from "./state.js";
import { clock, nameOf, plain } from "./words.js";

const LOBBY = "#lobby";
const DRAW_MS = 16;
/**
 * Minimum interval between renders caused by node events, so that typing stays
 * responsive.
 */
const UPDATE_MS = 120;

class App {
  chat = new Chat();
  cluster = new Cluster("");
  history = new History(this);
  speaker = new Speaker(this);

  // UI state
  room = null;
  /** The view shown on a small screen: "chat", "rooms" or "cluster". */
  view = "chat";
  dialog = null;
  /** The initial query for the next time the search dialog opens. */
  searchQuery = "";
  /** The ID of the message whose menu is open. */
  menu = null;
  /** The message whose delivery the diagram shows. Defaults to our last message. */
  chosen = null;
  problem = null;
  /**
   * Filter for the member table, which also sets `member` (the open row) and
   * `isUnfolded`.
   */
  filter = "";

  constructor() {
    const url = new URL("socket", location.href.replace(/^http/, "ws"));
    this.connection = new Connection(url, linkKey(), {
      opened: (hello) => this.opened(hello),
      changed: (connectionState, closeReason) => this.set({ connectionState, closeReason, changedAt: Date.now() }),
    });
    listen(this);
    // Keep relative times current.
    setInterval(() => this.draw(this.refreshReceipt()), 10000);
  }

  // --- node events -----------------------------------------------------------------

  /** On each new connection, request the current state and any missed messages. */
  async opened({ name, id, nick }) {
    const { chat, connection } = this;
    if (chat.me.id && chat.me.id !== id) return location.reload();
    chat.me = { name, id, nick };
    chat.users.clear();
    this.cluster = new Cluster(name, this.cluster.updates);
    if (!this.room) {
      this.begin();
      // Rendering an empty room would only delay its messages.
      clearTimeout(this.drawing);
      this.drawing = setTimeout(() => this.drawNow(), UPDATE_MS);
    }
    this.request("login");
    if (chat.away) this.request("away", { text: chat.away });
    for (const room of chat.joined) this.join(room);
    const messages = await this.request("tail", { last: 1 });
    if (!messages) return; // The request failed.
    const n = messages[0]?.n ?? 0;
    if (n < chat.newest) return location.reload(); // The node's database was replaced.
    chat.newest ??= n;
    const { socket } = connection;
    await this.history.fetch(chat.room(this.room), "all");
    this.drawNow(); // Show the messages before loading hundreds of members.
    if (socket !== connection.socket) return;
    const follow = (command, fields, onItem) =>
      connection.follow(command, fields, (item) => {
        onItem(item);
        this.drawUpdates();
      });
    follow("tail", { follow: true, since: chat.newest }, (message) => this.receiveMessage(message));
    follow("members", { follow: true }, (member) => this.memberChanged(member));
    follow("users", { follow: true }, (user) => this.userChanged(user));
    follow("status", { follow: true }, (status) => (this.cluster.status = status));
    follow("private_rooms", { follow: true }, (readers) => this.readersChanged(readers));
    follow("receipts", {}, (receipt) => chat.addReceipt(receipt));
    await this.readMarks();
    follow("marks", { follow: true }, (mark) => chat.marked(mark));
    this.listRooms();
    this.mute();
    this.speaker.send();
  }

  /** Restore the state stored in this browser before the first render. */
  begin() {
    this.storage = new BrowserStorage(this.chat.me.id);
    for (const name of this.storage.load("rooms", [LOBBY]))
      this.chat.room(name).joined = true;
    this.speaker.restore();
    this.go(this.storage.load("room", LOBBY));
  }

  receiveMessage(message) {
    const room = this.chat.room(this.room);
    const isSeen = this.isReading && room.scrollPosition === null;
    const { stale, mentioned } = this.chat.receiveMessage(message, isSeen ? room : null);
    if (stale) this.history.refresh(stale);
    // After a partition, the last topic to arrive may not be the one that wins.
    if (message.kind === "topic") this.listRoomsSoon();
    if (mentioned && !isWindowActive()) notify(this, message, mentioned.name);
  }

  /** Move a conversation and its draft when the peer changes nick. */
  userChanged(user) {
    const { from, to } = this.chat.userChanged(user) ?? {};
    if (!to) return;
    this.speaker.rename(from, to);
    if (this.room !== from && this.room !== to) return;
    const isTyping = document.activeElement === this.box;
    this.room = to;
    this.speaker.resumeEdit();
    this.drawNow();
    this.speaker.showDraft();
    if (isTyping) this.box.focus();
    this.storage.store("room", to);
    this.history.fetch(this.chat.room(to), "all");
  }

  readersChanged(readers) {
    this.chat.readersChanged(readers);
    if (readers.state === "invited") this.listRoomsSoon(); // Fetch the room's topic.
  }

  /** Open a newly created private room. `readers` is empty if the request failed. */
  privateRoomCreated(readers) {
    if (!readers) return;
    this.readersChanged(readers);
    this.go(readers.room);
    this.set({ dialog: "readers" });
  }

  memberChanged(member) {
    if (!["back", "new"].includes(this.cluster.memberChanged(member))) return;
    clearTimeout(this.receiptTimer);
    // Let the member sync first.
    this.receiptTimer = setTimeout(() => this.refreshReceipt(), 1500);
  }

  /**
   * Load the read marks. Nothing is marked read before then, or the unread position
   * would be lost.
   */
  async readMarks() {
    const search = { words: this.chat.me.nick, limit: 100, display: true };
    const found = await this.connection.request("search", search).catch(() => []);
    for (const mark of await this.request("marks", {}, [])) this.chat.marked(mark, found);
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
    for (const { room, ...about } of await this.request("rooms", {}, []))
      Object.assign(this.chat.room(room), about);
    this.draw();
  }

  /**
   * Send a request. On failure, return `fallback` and show the error unless it is a
   * disconnect.
   */
  async request(command, fields, fallback = null) {
    try {
      return await this.connection.request(command, fields);
    } catch (error) {
      if (error.kind !== "lost") this.showNotice(error.message);
      return fallback;
    }
  }

  // --- rooms -----------------------------------------------------------------------

  /** Open a room, or a direct message conversation with `@NICK`. */
  go(text) {
    const name = this.chat.named(text);
    const room = this.chat.room(name);
    this.set({ view: "chat" });
    if (name === this.room) return room;
    if (this.room) this.chat.room(this.room).newAfter = null;
    room.newAfter = (room.unread && room.read) || null;
    this.set({ room: name, menu: null, chosen: null, problem: null });
    this.speaker.mayBeInWrongRoom = false;
    this.speaker.resumeEdit();
    // Replace the message box now, or the next key would act on the previous draft.
    if (this.box) this.drawNow();
    this.storage.store("room", name);
    if (!isDirect(name) && !room.joined) this.join(room);
    this.history.fetch(room, "all");
    return room;
  }

  /** Join `room` and persist that. The join is undone if the node rejects the name. */
  async join(room) {
    if (isPrivateRoom(room.name)) return; // The node tracks private room membership.
    this.storeJoined(room, true);
    try {
      await this.connection.request("join", { room: room.name });
    } catch ({ kind, message }) {
      if (kind === "usage") {
        this.storeJoined(room, false);
        if (!this.speaker.hasUnsentText(room.name)) this.forgetInvalidRoom(room.name);
      }
      if (kind !== "lost") this.showNotice(message);
    }
  }

  forgetInvalidRoom(name) {
    if (this.room === name) {
      this.go(LOBBY);
      this.speaker.mayBeInWrongRoom = true;
    }
    this.chat.rooms.delete(name);
  }

  leave(name) {
    this.request("part", { room: name });
    this.storeJoined(this.chat.room(name), false);
    this.go(LOBBY);
  }

  storeJoined(room, isJoined) {
    room.joined = isJoined;
    const names = this.chat.joined.map(({ name }) => name);
    this.storage.store("rooms", names.filter((name) => !isPrivateRoom(name)));
  }

  /** Switch to the previous or next conversation in the sidebar. */
  step(by) {
    const names = [...this.chat.joined, ...this.chat.people].map(({ name }) => name);
    this.go(names.at((names.indexOf(this.room) + by) % names.length));
  }

  /** Mute or unmute `room`. Without a room, only fetch the mute list. */
  async mute(room, isMuted = true) {
    const response = await this.request(isMuted ? "mute" : "unmute", { room });
    if (response) this.chat.muted = new Set(response.muted);
    if (response && room && isDirect(room)) {
      for (const cachedRoom of this.chat.rooms.values()) cachedRoom.clear();
      this.history.fetch(this.chat.room(this.room), "all");
    }
    this.draw();
  }

  /** Whether the chat is visible. On a phone, the rooms or cluster view may hide it. */
  get isReading() {
    return isWindowActive() && (this.view === "chat" || this.box?.offsetParent !== null);
  }

  /** Mark `room` as read because the user has scrolled to its end. */
  seeEnd(room) {
    if (!this.hasMarks || !isWindowActive() || this.room !== room.name) return;
    if (room.unread) this.draw();
    if (!this.chat.seen(room)) return;
    for (const conversation of [room.name, ...room.former]) {
      const name = conversation.replace(/^(@[^@]+)@.*/, "$1"); // Marks are stored by nick.
      this.request("read", { room: name, n: room.read });
    }
  }

  /** Place the unread divider at the current end when the window loses focus. */
  lookAway() {
    const room = this.chat.rooms.get(this.room);
    if (room?.scrollPosition === null) room.newAfter = this.chat.newest;
  }

  escape() {
    if (this.menu) this.set({ menu: null });
    else if (this.speaker.editing) this.speaker.edit(null);
    else this.history.toEnd(this.chat.room(this.room));
    this.box.focus();
  }

  // --- delivery receipts -----------------------------------------------------------

  get shownMessage() {
    const { chat } = this;
    const isOursWithReceipt = (message) => chat.isMine(message) && chat.receiptOf(message);
    return this.chosen ?? chat.room(this.room).messages.findLast(isOursWithReceipt);
  }

  choose(message) {
    this.set({ chosen: message, view: message ? "cluster" : this.view });
    if (message) this.requestReceipt(message);
  }

  /**
   * Refresh the receipt of the selected message, or our last one, unless it is fully
   * delivered.
   */
  refreshReceipt() {
    const message = this.chosen ?? (this.room && this.chat.lastSentMessage(this.room));
    const receipt = message && this.chat.receiptOf(message);
    const isFullyDelivered = receipt?.members > 1 && receipt.have.length >= receipt.of;
    if (message && !isFullyDelivered && !document.hidden) this.requestReceipt(message);
  }

  async requestReceipt({ id }) {
    const receipt = await this.connection.request("receipt", { target: id }).catch(() => {});
    if (receipt) this.chat.addReceipt({ id, ...receipt });
    this.draw();
  }

  // --- drawing ---------------------------------------------------------------------

  set(changes) {
    Object.assign(this, changes);
    this.draw();
  }

  /** Show a notice above the message box. */
  showNotice = (problem) => this.set({ problem });

  /** Schedule a render. Changes made in quick succession share one render. */
  draw() {
    this.drawing ??= setTimeout(() => this.drawNow(), DRAW_MS);
  }

  drawUpdates() {
    const pause = Math.max(DRAW_MS, this.drawnAt + UPDATE_MS - performance.now());
    this.updateTimer ??= setTimeout(() => this.drawNow(), pause);
  }

  drawNow() {
    clearTimeout(this.drawing);
    clearTimeout(this.updateTimer);
    this.drawing = this.updateTimer = null;
    render(html`<${Page} app=${this} />`, document.body);
    this.drawnAt = performance.now();
    if (!this.history.isBackfill) return;
    this.history.isBackfill = false;
    this.drawUpdates();
  }
}

const CONNECTION_WARNINGS = {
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
  const { chat, cluster, dialog, connectionState, view } = app;
  const { mentionCount, me } = chat;
  if (!app.room || connectionState === "closed")
    return html`<p class="wait" role="status">
      ${connectionState === "lost" && "Can't connect to gossipchat. Is the node running?"}${app.closeReason}
    </p>`;
  document.title = `${mentionCount ? `(${mentionCount}) ` : ""}${nameOf(app.room)} · ${nameOf(me.nick)}`;
  const summary = CONNECTION_WARNINGS[connectionState]
    ? { isBad: true, text: `${CONNECTION_WARNINGS[connectionState]} (since ${clock(app.changedAt)})` }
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
        ${chat.away && button("Clear away status", () => app.request("away"), "act")}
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
        ${tab("chat", "Chat")} ${tab("rooms", mentionCount ? `Rooms (${mentionCount})` : "Rooms")}
        ${tab("cluster", "Cluster")}
      </nav>
      ${dialog && html`<${DIALOGS[dialog]} app=${app} />`}
    </div>
  `;
}

new App();
