/**
 * Drafts and outgoing messages. Each message is displayed and stored immediately, then
 * sent in order.
 *
 * Text stays with the conversation that it was written for. A refused message remains in
 * its timeline instead of returning to the message box, where it could merge with
 * whatever the user is typing.
 */

import { COMMANDS } from "./commands.js";

const LEADING_INVISIBLE = /^[\s\p{C}\p{Default_Ignorable_Code_Point}\u2800]+/u;

// These patterns are explained in client/slash.py, which the terminal UI uses.
const COMMAND = /^\/[\p{L}\p{N}_][\p{L}\p{N}_-]*(?=\s|$)/u;
const MISTYPED_COMMAND = /^(?:[^/]?[/\\\uff0f]|[/\\\uff0f]\s+)(\w[\w-]{2,})(?=\s|$)/u;
const EMBEDDED_DIRECT_MESSAGE = /(?<=[^/])\/(?:msg(?=\s+\S+\s+\S)|query(?=\s+@?(\S+)\s+\S))/gu;
const MISSING_SLASH = /^msg\s+@?(\S+)\s+\S/u;

const VERBATIM_HINT = "To send the text as it is, start it with /say.";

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
    /** Whether a private room is being created, and will be opened when it is ready. */
    this.isCreatingRoom = false;
    /** Whether an attempt to switch rooms has failed since the last message. */
    this.mayBeInWrongRoom = false;
  }

  /** Handle the text in the message box as an edit, a slash command or a new message. */
  submit() {
    const { app, editing } = this;
    const text = app.box.value.trimEnd();
    if (!text.trim()) return;
    const [, word, rest] = text.replace(LEADING_INVISIBLE, "").match(/^(\/[\p{L}\p{N}_]\S*)\s*([^]*)$/u) ?? [];
    const problem = editing ? this.checkEdit(text) : this.check(text, word, rest);
    if (problem) return app.showNotice(problem);

    app.box.value = "";
    this.saveDraft();
    app.showNotice(null);
    if (editing) {
      this.cancelEdit();
      this.sendEdit(editing, text);
    } else if (word) COMMANDS[word.toLowerCase()].run(app, rest);
    else this.sendMessage("say", text.replace(/^\/\//, "/"));
  }

  /** Explain why `text`, which may start with the command `word`, must not be sent. */
  check(text, word, rest) {
    const { app, mayBeInWrongRoom } = this;
    this.mayBeInWrongRoom = false;
    const name = word?.toLowerCase();
    const command = COMMANDS[name];
    if (this.isCreatingRoom) return "Not sent: the new room is still being created.";
    if (word && !command) return `Unknown command ${word}. See /help. ${VERBATIM_HINT}`;
    if (command?.needs && !rest) return `Usage: ${word} ${command.needs}`;
    if (mayBeInWrongRoom && (!command || name === "/me" || name === "/say"))
      return `Not sent: you are still in ${app.room}. Send the message again to post it here.`;
    if (name === "/say") return null;
    if (name === "/edit" && !app.chat.lastSentMessage(app.room)) return "There is no message to edit.";

    const [first, ...others] = text.replace(LEADING_INVISIBLE, "").split("\n");
    if (command && others.length && !command.isMultiline)
      return `Not sent: ${word} does not accept several lines. ${VERBATIM_HINT}`;
    const isFirstStray = command ? this.hasEmbeddedDirectMessage(first) : this.isStrayCommand(first);
    if (isFirstStray || others.some(this.isStrayCommand))
      return `Not sent: this looks like a command. ${VERBATIM_HINT}`;
    return null;
  }

  checkEdit(text) {
    const { edited, text: original } = this.editing;
    // A message that already looked like a command must remain editable.
    const countStray = (lines) => lines.split("\n").filter(this.isStrayCommand).length;
    if (countStray(text) <= countStray(edited ?? original)) return null;
    return "Not saved: this looks like a command, but you are editing a message.";
  }

  /** Whether a line that would be posted was probably meant as a command. */
  isStrayCommand = (line) => {
    const text = line.replace(LEADING_INVISIBLE, "").toLowerCase();
    const recipient = text.match(MISSING_SLASH)?.[1];
    return (
      COMMAND.test(text) ||
      this.hasEmbeddedDirectMessage(text) ||
      `/${text.match(MISTYPED_COMMAND)?.[1]}` in COMMANDS ||
      (recipient && this.isPerson(recipient))
    );
  };

  hasEmbeddedDirectMessage(line) {
    const matches = [...line.toLowerCase().matchAll(EMBEDDED_DIRECT_MESSAGE)];
    return matches.some(([, nick]) => !nick || this.isPerson(nick));
  }

  isPerson(lowercaseName) {
    return this.app.chat.people.some(({ nick }) => nick.toLowerCase() === lowercaseName);
  }

  // --- drafts ----------------------------------------------------------------------

  /** The storage key of the text in the message box. An edit has a draft of its own. */
  get draftKey() {
    return this.editing ? `edit ${this.editing.id}` : `draft ${this.app.room}`;
  }

  saveDraft() {
    this.app.storage.store(this.draftKey, this.app.box.value);
  }

  /** Fill the message box with the stored draft. */
  showDraft() {
    const { box, storage } = this.app;
    box.value = storage.load(this.draftKey, this.editing?.edited ?? this.editing?.text ?? "");
  }

  /** Resume the edit, if any, that was in progress in the conversation being opened. */
  resumeEdit() {
    this.editing = this.app.storage.load(`editing ${this.app.room}`);
  }

  /** Move drafts and queued messages because a conversation has been renamed. */
  rename(from, to) {
    const { chat, storage } = this.app;
    const drafts = [storage.load(`draft ${from}`), storage.load(`draft ${to}`)];
    storage.store(`draft ${to}`, drafts.filter(Boolean).join("\n"));
    storage.store(`draft ${from}`, null);
    storage.store(`editing ${to}`, storage.load(`editing ${to}`) ?? storage.load(`editing ${from}`));
    storage.store(`editing ${from}`, null);
    for (const pending of chat.outbox)
      if (pending.room === to && !pending.id) storage.store(`said ${pending.token}`, pending);
  }

  /** Whether `room` has a draft or a message that has not been sent. */
  hasUnsentText(room) {
    const { chat, storage } = this.app;
    return Boolean(storage.load(`draft ${room}`)) || chat.outbox.some((pending) => pending.room === room);
  }

  /** Start editing `message`, or stop if it is null. No text is discarded. */
  edit(message) {
    const { app, editing } = this;
    if (editing && editing.id !== message?.id && app.storage.load(this.draftKey))
      app.showNotice("Your edit was not saved. Edit that message again to continue.");
    this.editing = message;
    app.storage.store(`editing ${app.room}`, message);
    this.showDraft();
    this.focusBox();
  }

  /** Stop editing, and discard the changes. */
  cancelEdit() {
    this.app.storage.store(this.draftKey, null);
    this.edit(null);
  }

  /** Put `text` in the message box. Returns false if the box is in use. */
  begin(text) {
    const { app } = this;
    const isFree = !app.box.value && !this.editing;
    if (isFree) {
      app.box.value = text;
      this.saveDraft();
    }
    app.showNotice(isFree ? null : "Send or clear the text in the message box first.");
    this.focusBox();
    return isFree;
  }

  focusBox() {
    const { box } = this.app;
    box.focus();
    box.setSelectionRange(box.value.length, box.value.length);
    this.app.draw();
  }

  // --- sending ---------------------------------------------------------------------

  /** Restore messages that the node had not persisted when the web UI was closed. */
  restore() {
    const { chat, storage } = this.app;
    chat.outbox = storage.all("said ").sort((a, b) => a.time - b.time);
    for (const { room } of chat.outbox) chat.room(room); // List it in the sidebar.
  }

  sendMessage(kind, text) {
    const { chat, history } = this.app;
    const room = this.app.go(chat.sendTarget(chat.room(this.app.room)));
    this.enqueue({ kind, text });
    history.toEnd(room);
  }

  sendEdit(message, text) {
    this.enqueue({ kind: "edit", text, target: message.id });
  }

  enqueue(fields) {
    const { chat, room, storage } = this.app;
    const pending = { ...fields, token: newToken(), room, nick: chat.me.nick, time: Date.now() };
    chat.outbox.push(pending);
    storage.store(`said ${pending.token}`, pending);
    this.send();
  }

  /** Send the queued messages in order. Unacknowledged messages are retried later. */
  async send() {
    const { chat, connection, storage } = this.app;
    if (this.isSending) return;
    this.isSending = true;
    for (let pending; (pending = chat.outbox.find(({ id, refusal }) => !id && !refusal)); ) {
      const { kind, room, target, text, token } = pending;
      try {
        pending.isSent = true;
        const { id } = await connection.request(kind, { ...(target ? { target } : { room }), text, token });
        if (target) this.discard(pending);
        else chat.written(pending, id);
        storage.store(`said ${token}`, null);
      } catch (error) {
        if (error.kind === "lost") break;
        if (error.kind === "rate_limited") {
          await new Promise((done) => setTimeout(done, error.seconds * 1000));
          continue;
        }
        this.setRefusal(pending, error.message);
        // The reason is displayed next to the message.
        this.app.showNotice(`A message to ${pending.room} was not sent.`);
      }
      this.app.draw();
    }
    this.isSending = false;
  }

  setRefusal(pending, refusal) {
    Object.assign(pending, { refusal, isSent: false, messageId: null });
    this.app.storage.store(`said ${pending.token}`, pending);
  }

  /** Send a refused message again, to the same conversation. */
  retry(pending) {
    this.setRefusal(pending, null);
    this.app.showNotice(null);
    this.send();
  }

  /** Move a refused message of the open conversation to the message box. */
  revise(pending) {
    const { kind, text } = pending;
    const needsCommand = kind !== "say" || text.startsWith("/");
    if (this.begin(needsCommand ? `/${kind} ${text}` : text)) this.discard(pending);
  }

  /** Remove a message from the outbox. */
  discard(pending) {
    const { chat, storage } = this.app;
    chat.outbox = chat.outbox.filter((other) => other !== pending);
    storage.store(`said ${pending.token}`, null);
    this.app.draw();
  }

  /** Send a "redact" or "react" request that targets `message`. */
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
}
