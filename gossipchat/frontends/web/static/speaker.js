/**
 * Outgoing messages. Each is displayed and stored immediately, then sent in order.
 */

import { COMMANDS } from "./commands.js";

/**
 * Create an idempotency token, which lets the node deduplicate retries. `randomUUID` is
 * unavailable on pages served from another host without TLS.
 */
const newToken = () => crypto.getRandomValues(new Uint32Array(3)).join("-");

export class Speaker {
  constructor(app) {
    this.app = app;
    /** The message being edited in the message box. */
    this.editing = null;
    this.isSending = false;
  }

  /** Handle submitted text as an edit, a slash command or a new message. */
  typed(text) {
    const { app, editing } = this;
    if (editing) return this.submitEdit(editing, text);
    const reject = (reason) => {
      this.restoreDraft(app.room, text);
      app.showNotice(reason);
    };
    const [, word, rest] = text.match(/^(\/[^/\W]\S*)\s*([^]*)$/u) ?? [];
    const command = COMMANDS[word?.toLowerCase()];
    if (!word) this.sendMessage("say", text.replace(/^\/\//, "/"));
    else if (!command) reject(`Unknown command ${word}. See /help, or type /${word} to send it as a message.`);
    else if (command.needs && !rest) reject(`Usage: ${word} ${command.needs}`);
    else command.run(app, rest);
  }

  /**
   * Replace the text of `message`. If the edit fails, return the text to the message
   * box.
   */
  async submitEdit(message, text) {
    const { app } = this;
    const { room } = app;
    this.edit(null);
    if (await this.refer("edit", message, { text })) return;
    if (app.room !== room) return this.restoreDraft(room, text);
    this.editing = message;
    this.begin(text);
  }

  /** Restore messages that the node had not persisted when the web UI was closed. */
  restore() {
    const { chat, storage } = this.app;
    chat.outbox = storage.all("said ").sort((a, b) => a.time - b.time);
  }

  sendMessage(kind, text) {
    const { chat, storage, history } = this.app;
    const { name: room } = this.app.go(chat.sendTarget(chat.room(this.app.room)));
    const { nick } = chat.me;
    const pending = { token: newToken(), kind, text, room, nick, time: Date.now() };
    chat.outbox.push(pending);
    storage.store(`said ${pending.token}`, pending);
    history.toEnd(chat.room(room));
    this.send();
  }

  /** Send the queued messages in order. Unacknowledged messages are retried later. */
  async send() {
    const { chat, connection, storage } = this.app;
    if (this.isSending) return;
    this.isSending = true;
    for (let pending; (pending = chat.outbox.find(({ id }) => !id)); ) {
      const { kind, room, text, token } = pending;
      try {
        pending.isSent = true;
        chat.written(pending, (await connection.request(kind, { room, text, token })).id);
      } catch (error) {
        if (error.kind === "lost") break;
        if (error.kind === "rate_limited") {
          await new Promise((done) => setTimeout(done, error.seconds * 1000));
          continue;
        }
        chat.outbox = chat.outbox.filter((other) => other !== pending);
        this.restoreDraft(room, text);
        this.app.showNotice(`Not sent: ${error.message}`);
      }
      storage.store(`said ${token}`, null);
      this.app.draw();
    }
    this.isSending = false;
  }

  /** Return rejected text to the conversation's draft. */
  restoreDraft(room, text) {
    const { box, storage } = this.app;
    const draft = [text, storage.load(`draft ${room}`)].filter(Boolean).join("\n");
    storage.store(`draft ${room}`, draft);
    if (room === this.app.room) box.value = draft;
  }

  /** Send an "edit", "redact" or "react" request that targets `message`. */
  refer(command, message, more) {
    if (!message) return this.app.showNotice("Message not found.");
    if (this.app.connectionState === "lost") return this.app.showNotice("Not connected. Try again when the node is back online.");
    return this.app.request(command, { target: message.id, token: newToken(), ...more });
  }

  /** Add a reaction, or remove ours if we have already reacted. */
  async react(message, emoji, hasReacted) {
    if (!hasReacted) return this.refer("react", message, { text: emoji });
    const { chat, history, room } = this.app;
    const all = await history.page(chat.room(room), { all: true, limit: 1000 });
    const matches = (candidate) =>
      candidate.kind === "react" &&
      candidate.target === message.id &&
      candidate.text === emoji &&
      chat.isMine(candidate);
    this.refer("redact", all?.findLast(matches));
  }

  /** Start editing `message`. Null stops editing and restores the draft. */
  edit(message) {
    if (message === this.editing) return;
    this.editing = message;
    const { storage, room } = this.app;
    this.begin(message ? (message.edited ?? message.text) : storage.load(`draft ${room}`, ""));
  }

  /** Fill the message box with `text` and focus it. */
  begin(text) {
    const { box } = this.app;
    box.value = text;
    box.focus();
    box.setSelectionRange(text.length, text.length);
    this.app.draw();
  }
}
