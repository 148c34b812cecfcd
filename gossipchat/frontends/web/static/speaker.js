/**
 * Drafts and typed input. Each input is displayed and stored immediately, then sent to
 * the node in order. The node decides whether it is a message or a slash command.
 *
 * Text stays with the conversation that it was written for. Refused text returns to the
 * message box only if the box is empty and the refusal is prompt. Otherwise it remains in
 * its timeline, where it cannot merge with whatever the user is typing.
 */

/** How long a sent message is shown as pending, if the node never reports it again. */
const ARRIVAL_MS = 2000;

/** Create an idempotency token, which lets the node deduplicate retries. */
const newToken = () => crypto.getRandomValues(new Uint32Array(3)).join("-");

export class Speaker {
  constructor(app) {
    this.app = app;
    /** The message being edited in the message box. */
    this.editing = null;
    this.isSending = false;
  }

  /** Send the text in the message box. */
  submit() {
    const { app, editing } = this;
    const text = app.box.value.trimEnd();
    if (!text.trim()) return;
    app.box.value = "";
    this.saveDraft();
    app.set({ problem: null, output: null });
    const replying = editing ? null : this.replying;
    if (editing) this.cancelEdit();
    else this.setReplying(null);
    this.enqueue(text, editing, replying);
    if (!editing) app.history.toEnd(app.room);
  }

  // --- drafts ----------------------------------------------------------------------

  /** The storage key of the text in the message box. An edit has a draft of its own. */
  get draftKey() {
    return this.editing ? `edit ${this.editing.id}` : `draft ${this.app.room.id}`;
  }

  saveDraft() {
    this.app.storage.store(this.draftKey, this.app.box.value);
  }

  /** Fill the message box with the stored draft. */
  showDraft() {
    const { box, storage } = this.app;
    box.value = storage.load(this.draftKey, this.editing?.text ?? "");
  }

  /** Resume the edit, if any, that was in progress in the conversation being opened. */
  resumeEdit() {
    this.editing = this.app.storage.load(`editing ${this.app.room.id}`);
  }

  /** Start editing `message`, or stop if it is null. No text is discarded. */
  edit(message) {
    const { app, editing } = this;
    if (editing && editing.id !== message?.id && app.storage.load(this.draftKey))
      app.showNotice("Your edit was not saved. Edit that message again to continue.");
    this.editing = message && { id: message.id, text: message.text };
    app.storage.store(`editing ${app.room.id}`, this.editing);
    this.showDraft();
    this.focusBox();
  }

  /** Stop editing, and discard the changes. */
  cancelEdit() {
    this.app.storage.store(this.draftKey, null);
    this.edit(null);
  }

  /** Discard the unfinished edit of a deleted message, which has a copy of its text. */
  forgetEdit(room, { id }) {
    const { storage } = this.app;
    storage.store(`edit ${id}`, null);
    if (this.editing?.id === id) this.edit(null);
    if (storage.load(`editing ${room.id}`)?.id === id) storage.store(`editing ${room.id}`, null);
  }

  /**
   * The ID and sender of the message that the open conversation's draft answers, or null.
   * Like the draft, it is stored for each conversation. It never includes the text.
   */
  get replying() {
    return this.app.storage.load(`replying ${this.app.room.id}`);
  }

  setReplying(message) {
    const { storage, room } = this.app;
    storage.store(`replying ${room.id}`, message && { id: message.id, sender: message.sender });
  }

  /** Make the draft a reply to `message`, or an ordinary message if it is null. */
  reply(message) {
    if (this.editing) this.edit(null);
    this.setReplying(message);
    this.focusBox();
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
  }

  store(pending) {
    const { token, room, text, editing, replying, time, refusal } = pending;
    this.app.storage.store(`said ${token}`, { token, room, text, editing, replying, time, refusal });
  }

  enqueue(text, editing, replying) {
    const { chat, room } = this.app;
    const pending = { token: newToken(), room: room.id, text, editing, replying, time: Date.now(), isFresh: true };
    chat.outbox.push(pending);
    this.store(pending);
    this.send();
  }

  get queued() {
    return this.app.chat.outbox.filter(({ id, refusal }) => !id && !refusal);
  }

  /** Send the queued input in order. Unacknowledged input is retried later. */
  async send() {
    if (this.isSending) return;
    this.isSending = true;
    for (let pending; (pending = this.queued[0]); ) {
      const { room, text, token, editing, replying } = pending;
      try {
        Object.assign(pending, { isSent: true, arrivals: new Set() });
        const fields = { room, text, token, editing: editing?.id, reply_to: replying?.id };
        const result = await this.app.connection.request("input", fields);
        this.handled(pending, result);
      } catch (error) {
        if (error.kind === "lost") {
          for (const delayed of this.queued) delayed.isFresh = false;
          break;
        }
        if (error.kind === "rate_limited") await new Promise((done) => setTimeout(done, error.seconds * 1000));
        else this.refused(pending, error.message);
      }
      this.app.draw();
    }
    this.isSending = false;
  }

  handled(pending, result) {
    const { app } = this;
    app.storage.store(`said ${pending.token}`, null);
    app.chat.written(pending, result.sent?.id);
    if (app.chat.outbox.includes(pending)) setTimeout(() => this.discard(pending), ARRIVAL_MS);
    if (result.switch_to && result.switch_to.id !== pending.room)
      this.holdBack(pending.room, `it was typed before ${result.switch_to.name} opened`);
    if (app.room.id === pending.room) app.applyResult(result);
  }

  refused(pending, reason) {
    const { app } = this;
    this.setRefusal(pending, reason);
    this.holdBack(pending.room, "what you typed before it failed");
    const isOpen = app.room.id === pending.room;
    if (pending.isFresh && isOpen && !app.box.value && !this.editing && !this.replying) {
      this.revise(pending);
      app.showNotice(reason);
    } else if (!isOpen) app.showNotice(`A message to ${app.chat.room(pending.room).name} was not sent.`);
  }

  /** Stop input that is queued behind a command, since it may be meant for elsewhere. */
  holdBack(room, reason) {
    for (const pending of this.queued) if (pending.room === room) this.setRefusal(pending, reason);
  }

  setRefusal(pending, refusal) {
    Object.assign(pending, { refusal, isSent: false, isHidden: false });
    this.store(pending);
  }

  /** Send refused text again, to the same conversation. */
  retry(pending) {
    pending.isFresh = false;
    this.setRefusal(pending, null);
    this.app.showNotice(null);
    this.send();
  }

  /** Move refused text of the open conversation to the message box. */
  revise(pending) {
    if (!this.begin(pending.text)) return;
    if (pending.editing) {
      this.app.storage.store(this.draftKey, null);
      this.app.storage.store(`edit ${pending.editing.id}`, pending.text);
      this.edit(pending.editing);
    } else this.setReplying(pending.replying ?? null);
    this.discard(pending);
  }

  /** Remove an entry from the outbox. */
  discard(pending) {
    this.app.chat.remove(pending);
    this.app.storage.store(`said ${pending.token}`, null);
    this.app.draw();
  }

  /** Send a "redact", "react" or "unreact" request that targets `message`. */
  refer(command, message, more) {
    if (this.app.connectionState === "lost") return this.app.showNotice("Not connected. Try again when the node is back online.");
    return this.app.request(command, { target: message.id, token: newToken(), ...more });
  }

  /** Add a reaction, or remove ours if we have already reacted. */
  react(message, emoji) {
    const hasReacted = message.reactions?.some((reaction) => reaction.emoji === emoji && reaction.is_own);
    return this.refer(hasReacted ? "unreact" : "react", message, { text: emoji });
  }
}
