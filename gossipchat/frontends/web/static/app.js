/**
 * Entry point of the web UI. Events from the node update the state, which is then
 * rendered.
 *
 * Components receive the single `App`, which owns `history`, `speaker`, `storage` and
 * `connection`.
 */

import { Account, SignInPage } from "./account.js";
import { BrowserStorage, Credentials, isWindowActive, listen, notify, withdrawNotification } from "./browser.js";
import { LOBBY, RoomView } from "./chat.js";
import { ClusterView } from "./cluster.js";
import { ACTIONS, Help, isAvailable } from "./commands.js";
import { Connection } from "./connection.js";
import { History } from "./history.js";
import { Invite } from "./invite.js";
import { Cluster } from "./members.js";
import { button } from "./parts.js";
import { html, render } from "./preact.js";
import { NewPrivateRoom, Readers } from "./private.js";
import { Finder, Sidebar } from "./rooms.js";
import { Speaker } from "./speaker.js";
import { Chat } from "./state.js";
import { clock, nameOf, plain } from "./words.js";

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
  /** The open conversation. */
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
  /** The lines that the last slash command printed. */
  output = null;
  /**
   * Filter for the member table, which also sets `member` (the open row) and
   * `isUnfolded`.
   */
  filter = "";

  constructor() {
    const url = new URL("socket", location.href.replace(/^http/, "ws"));
    this.credentials = new Credentials();
    this.connection = new Connection(url, this.credentials, {
      opened: (hello) => this.opened(hello),
      changed: (connectionState, refusal) => this.connectionChanged(connectionState, refusal),
    });
    listen(this);
    // Keep relative times current.
    setInterval(() => this.draw(this.refreshReceipt()), 10000);
  }

  // --- node events -----------------------------------------------------------------

  connectionChanged(connectionState, refusal) {
    if (refusal === "signed_out") {
      this.credentials.forgetToken();
      this.storage?.clear();
    }
    this.set({ connectionState, refusal, changedAt: Date.now() });
  }

  /** On each new connection, request the current state and any missed messages. */
  async opened(hello) {
    const { chat, connection } = this;
    const { socket } = connection;
    if (chat.me.person && chat.me.person !== hello.person) return location.reload();
    const { away } = chat.self;
    chat.me = hello;
    this.cluster = new Cluster(hello.name, this.cluster.updates);
    const [conversations, messages] = await Promise.all([this.request("conversations"), this.request("tail", { last: 1 })]);
    if (!conversations || !messages) return; // The connection was lost.
    const n = messages[0]?.n ?? 0;
    if (n < chat.newest) return location.reload(); // The node's database was replaced.
    for (const room of chat.rooms.values()) room.is_listed = false;
    for (const conversation of conversations) chat.room(conversation.id, conversation);
    chat.newest ??= n;
    if (this.room) this.refreshRooms(); // People may have been renamed in the meantime.
    else this.begin();
    await this.history.fetch(this.room, "all");
    this.drawNow(); // Show the messages before loading hundreds of members.
    if (socket !== connection.socket) return;
    const follow = (command, fields, onItem) =>
      connection.follow(command, fields, (item) => {
        onItem(item);
        this.drawUpdates();
      });
    follow("tail", { follow: true, since: chat.newest }, (message) => this.receiveMessage(message));
    follow("conversations", { follow: true }, (conversation) => this.conversationChanged(conversation));
    follow("people", { follow: true }, (person) => this.personChanged(person));
    follow("members", { follow: true }, (member) => this.memberChanged(member));
    follow("watch_status", {}, (status) => (this.cluster.status = status));
    follow("private_rooms", { follow: true }, (readers) => chat.room(readers.room, { kind: "private", readers }));
    follow("receipts", {}, (receipt) => chat.addReceipt(receipt));
    this.listRooms();
    await this.request("login");
    if (away) this.request("away", { text: away });
    this.speaker.send();
    chat.commands = (await this.request("commands", {}, [])).filter(isAvailable);
  }

  /** Restore the state stored in this browser before the first render. */
  begin() {
    const { chat } = this;
    this.storage = new BrowserStorage(chat.me.person);
    this.speaker.restore();
    const lastOpen = chat.rooms.get(this.storage.load("room"));
    if (lastOpen) this.show(lastOpen);
    else this.go(chat.room(LOBBY));
  }

  receiveMessage(message) {
    const room = this.chat.receiveMessage(message);
    if (message.updated?.redacted) {
      this.speaker.forgetEdit(room, message.updated);
      withdrawNotification(room, message.updated);
    }
    const isNewRoom = !room.is_listed && !room.isInDirectory;
    if (isNewRoom || message.summary) this.listRoomsSoon();
    const shouldAlert = message.is_mention && !message.late && !message.target;
    if (shouldAlert && !isWindowActive()) notify(this, message, room);
  }

  conversationChanged(conversation) {
    if (!conversation.is_listed) this.listRoomsSoon();
    this.chat.room(conversation.id, conversation);
  }

  personChanged(person) {
    const before = this.chat.personChanged(person);
    if (!before) return;
    if (before.is_muted !== person.is_muted) {
      for (const room of this.chat.rooms.values()) room.clear();
      this.history.fetch(this.room, "all");
    } else if (before.nick !== person.nick || before.name !== person.name) this.refreshRooms();
  }

  refreshRooms() {
    for (const room of this.chat.rooms.values()) if (room.isRequested) this.history.refresh(room);
  }

  /** Carry out the part of a slash command that is left to the client. */
  applyResult({ switch_to: conversation, lines, action, argument }) {
    if (conversation) this.show(this.chat.room(conversation.id, conversation));
    if (action in ACTIONS) ACTIONS[action](this, argument);
    else if (action) this.showNotice("That command is not available in the web UI.");
    else if (lines) this.set({ output: lines });
  }

  memberChanged(member) {
    if (!["back", "new"].includes(this.cluster.memberChanged(member))) return;
    clearTimeout(this.receiptTimer);
    // Let the member sync first.
    this.receiptTimer = setTimeout(() => this.refreshReceipt(), 1500);
  }

  listRoomsSoon() {
    this.listing ??= setTimeout(() => {
      this.listing = null;
      this.listRooms();
    }, 100);
  }

  async listRooms() {
    const listing = await this.request("rooms", { archived: true });
    if (listing) this.chat.setDirectory(listing);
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

  /** Show a conversation without joining it. */
  show(room) {
    this.set({ view: "chat" });
    if (room === this.room) return room;
    if (this.room) this.room.newAfter = null;
    room.newAfter = (room.unread && room.read) || null;
    this.set({ room, menu: null, chosen: null, problem: null, output: null });
    this.speaker.resumeEdit();
    // Replace the message box now, or the next key would act on the previous draft.
    if (this.box) this.drawNow();
    this.storage.store("room", room.id);
    this.history.fetch(room, "all");
    return room;
  }

  /** Show a conversation, and add it to the user's list. An invitation stays open. */
  go(room) {
    this.show(room);
    if (!room.is_archived) this.request("join", { room: room.id, accept: false });
  }

  /** Join a room by name, which creates it if it is new. */
  async join(name) {
    const conversation = await this.request("join", { room: name });
    if (conversation) this.show(this.chat.room(conversation.id, conversation));
  }

  leave(room) {
    this.request("part", { room: room.id });
    this.show(this.chat.room(LOBBY));
  }

  async createPrivateRoom(name) {
    this.privateRoomCreated(await this.request("create_room", { room: name, private: true }));
  }

  /** Open a newly created private room. `details` is empty if the request failed. */
  privateRoomCreated(details) {
    if (!details) return;
    this.show(this.chat.room(details.room, { kind: "private", readers: details.private }));
    this.set({ dialog: "readers" });
  }

  /** Switch to the previous or next conversation in the sidebar. */
  step(by) {
    const { rooms, people } = this.chat.sections;
    const all = [...rooms, ...people];
    if (all.length) this.show(all.at((all.indexOf(this.room) + by) % all.length));
  }

  /** Whether the chat is visible. On a phone, the rooms or cluster view may hide it. */
  get isReading() {
    return isWindowActive() && (this.view === "chat" || this.box?.offsetParent !== null);
  }

  isReadingEndOf = (room) => room === this.room && room.scrollPosition === null && this.isReading;

  /** Mark `room` as read because the user has scrolled to its end. */
  async seeEnd(room) {
    // The node may already have counted messages that have not been displayed yet.
    const n = Math.min(room.newest, this.chat.newest);
    const isLoaded = room.isRequested && !room.fetching;
    if (!isLoaded || !isWindowActive() || this.room !== room || n <= room.read || room.isMarking) return;
    room.isMarking = true;
    const isMarked = await this.request("read", { room: room.id, n });
    room.isMarking = false;
    if (!isMarked) return;
    room.read = Math.max(room.read, n);
    this.drawUpdates();
  }

  /** Place the unread divider at the current end when the window loses focus. */
  lookAway() {
    const { room } = this;
    if (room?.scrollPosition === null) room.newAfter = this.chat.newest;
  }

  escape() {
    if (this.menu) this.set({ menu: null });
    else if (this.speaker.editing) this.speaker.edit(null);
    else if (this.speaker.replying) this.speaker.reply(null);
    else this.history.toEnd(this.room);
    this.set({ output: null });
    this.box.focus();
  }

  // --- delivery receipts -----------------------------------------------------------

  get shownMessage() {
    const { chat } = this;
    const isOursWithReceipt = (message) => message.is_own && chat.receiptOf(message);
    return this.chosen ?? this.room.messages.findLast(isOursWithReceipt);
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
  account: Account,
  finder: Finder,
  help: Help,
  invite: Invite,
  private: NewPrivateRoom,
  readers: Readers,
};

function Page({ app }) {
  const { chat, cluster, dialog, connectionState, view } = app;
  const { me, self } = chat;
  if (app.refusal) return html`<${SignInPage} refusal=${app.refusal} />`;
  if (!app.room)
    return html`<p class="wait" role="status">
      ${connectionState === "lost" ? "Can't connect to gossipchat. Is the node running?" : app.problem}
    </p>`;
  const unseen = chat.waiting.filter((room) => !app.isReadingEndOf(room));
  const mentionCount = unseen.reduce((sum, { mentions }) => sum + mentions, 0);
  document.title = `${mentionCount ? `(${mentionCount}) ` : ""}${nameOf(app.room.name)} · ${nameOf(self.nick)}`;
  const summary = CONNECTION_WARNINGS[connectionState]
    ? { isBad: true, text: `${CONNECTION_WARNINGS[connectionState]} (since ${clock(app.changedAt)})` }
    : cluster.summary(Date.now());
  const isAlone = me.is_owner && cluster.members.size === 1;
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
        <button class="self" title="Name, sessions and IRC client settings" onClick=${() => app.set({ dialog: "account" })}>
          <bdi>${nameOf(self.nick)}</bdi> ▾
        </button>
        <p role="status">${plain(summary.text)}</p>
        ${self.away && button("Clear away status", () => app.request("away"), "act")}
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
      <${RoomView} app=${app} room=${app.room} />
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
