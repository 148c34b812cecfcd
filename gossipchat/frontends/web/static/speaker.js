/**
 * What the user says: it is shown and kept at once, and said in its turn.
 */

import { COMMANDS } from "./commands.js";

/**
 * With it the node says a thing once, however often it is asked to. No `randomUUID`:
 * pages lack it that come from another machine without TLS.
 */
const newToken = () => crypto.getRandomValues(new Uint32Array(3)).join("-");

export class Speaker {
  constructor(app) {
    this.app = app;
    this.editing = null;
    /** The own line that is in the box, to be corrected. */
    this.isSending = false;
  }

  /** The user has ended a text: it is said, unless it is a command. */
  typed(text) {
    const { app, editing } = this;
    if (editing) return this.correct(editing, text);
    const mistake = (why) => {
      this.putBack(app.room, text);
      app.tell(why);
    };
    const [, word, rest] = text.match(/^(\/[^/\W]\S*)\s*([^]*)$/u) ?? [];
    const command = COMMANDS[word?.toLowerCase()];
    if (!word) this.say("say", text.replace(/^\/\//, "/"));
    else if (!command) mistake(`Unknown command ${word}. See /help, or type /${word} to send it as a message.`);
    else if (command.needs && !rest) mistake(`Usage: ${word} ${command.needs}`);
    else command.run(app, rest);
  }

  /** Put *text* in the place of *line*; what the node does not take is in the box again. */
  async correct(line, text) {
    const { app } = this;
    const { room } = app;
    this.edit(null);
    if (await this.refer("edit", line, { text })) return;
    if (app.room !== room) return this.putBack(room, text);
    this.editing = line;
    this.begin(text);
  }

  /** What was said, but not on the node's disk, when this page was closed. */
  restore() {
    const { chat, memory } = this.app;
    chat.outbox = memory.all("said ").sort((a, b) => a.time - b.time);
  }

  say(kind, text) {
    const { chat, memory, history } = this.app;
    const { name: room } = this.app.go(chat.placeToSpeak(chat.room(this.app.room)));
    const { nick } = chat.me;
    const one = { token: newToken(), kind, text, room, nick, time: Date.now() };
    chat.outbox.push(one);
    memory.keep(`said ${one.token}`, one);
    history.toEnd(chat.room(room));
    this.send();
  }

  /** Say what waits, one after the other; what is not answered is said again later. */
  async send() {
    const { chat, connection, memory } = this.app;
    if (this.isSending) return;
    this.isSending = true;
    for (let one; (one = chat.outbox.find(({ id }) => !id)); ) {
      const { kind, room, text, token } = one;
      try {
        one.isAsked = true;
        chat.written(one, (await connection.ask(kind, { room, text, token })).id);
      } catch (refusal) {
        if (refusal.kind === "lost") break;
        if (refusal.kind === "rate_limited") {
          await new Promise((done) => setTimeout(done, refusal.seconds * 1000));
          continue;
        }
        chat.outbox = chat.outbox.filter((other) => other !== one);
        this.putBack(room, text);
        this.app.tell(`Not sent: ${refusal.message}`);
      }
      memory.keep(`said ${token}`, null);
      this.app.draw();
    }
    this.isSending = false;
  }

  /** The node does not take *text*: back into the box with it. */
  putBack(room, text) {
    const { box, memory } = this.app;
    const draft = [text, memory.recall(`draft ${room}`)].filter(Boolean).join("\n");
    memory.keep(`draft ${room}`, draft);
    if (room === this.app.room) box.value = draft;
  }

  /** "edit", "redact" or "react", to *line*. */
  refer(what, line, more) {
    if (!line) return this.app.tell("Message not found.");
    if (this.app.how === "lost") return this.app.tell("Not connected. Try again when the node is back online.");
    return this.app.ask(what, { target: line.id, token: newToken(), ...more });
  }

  /** React, or take an own reaction back. */
  async react(line, emoji, isThere) {
    if (!isThere) return this.refer("react", line, { text: emoji });
    const { chat, history, room } = this.app;
    const all = await history.page(chat.room(room), { all: true, limit: 1000 });
    const isIt = (one) =>
      one.kind === "react" &&
      one.target === line.id &&
      one.text === emoji &&
      chat.isMine(one);
    this.refer("redact", all?.findLast(isIt));
  }

  /** Have *line* in the box to be corrected; null: what was there before. */
  edit(line) {
    if (line === this.editing) return;
    this.editing = line;
    const { memory, room } = this.app;
    this.begin(line ? (line.edited ?? line.text) : memory.recall(`draft ${room}`, ""));
  }

  /** Put *text* into the box, for the user to go on. */
  begin(text) {
    const { box } = this.app;
    box.value = text;
    box.focus();
    box.setSelectionRange(text.length, text.length);
    this.app.draw();
  }
}
