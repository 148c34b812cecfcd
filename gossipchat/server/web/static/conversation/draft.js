/**
 * The unsent text of each conversation and thread, which is stored in the browser on every change.
 *
 * A draft belongs to one conversation for its whole life, so its text cannot be sent to
 * another. An edit has separate text, so editing never overwrites a new message.
 */

import { timelineKey } from "../state/navigation.js";
import { load, onStoredByOtherTab, store } from "../state/storage.js";
import { batch, signal } from "../vendor/preact.js";
import { onMessage } from "./messages.js";

/**
 * @typedef {{id: string, text: string}} EditTarget A message and its original text.
 * @typedef {{id: string, sender: string}} ReplyTarget It omits the message's text, which
 *   must disappear if the message is deleted.
 * @typedef {{text: string, editing: EditTarget | null, replyingTo: ReplyTarget | null}} DraftContent
 * @typedef {{file: File, isOriginal: {value: boolean}}} AttachedFile
 */

/** More files than this are probably an accident, and each one becomes a message. */
const MAX_FILES = 20;

/** @type {Map<string, Draft>} */
const drafts = new Map();

/**
 * @param {string} conversationId
 * @param {string | null} [thread]
 */
export function draftOf(conversationId, thread = null) {
  const key = timelineKey(conversationId, thread);
  const draft = drafts.get(key) ?? new Draft(conversationId, thread);
  drafts.set(key, draft);
  return draft;
}

export const hasAttachedFiles = () =>
  [...drafts.values()].some(({ files }) => files.value.length > 0);

export class Draft {
  text = signal("");
  editing = signal(/** @type {EditTarget | null} */ (null));
  replyingTo = signal(/** @type {ReplyTarget | null} */ (null));
  /** The files to send, which exist only in this tab. The text is their caption. */
  files = signal(/** @type {AttachedFile[]} */ ([]));
  /** Why the text was not sent, or what the last slash command printed. */
  notice = signal(/** @type {{text: string, isError: boolean} | null} */ (null));

  #timelineKey;

  /**
   * @param {string} conversationId
   * @param {string | null} thread
   */
  constructor(conversationId, thread) {
    this.conversationId = conversationId;
    this.thread = thread;
    this.#timelineKey = timelineKey(conversationId, thread);
    this.restore();
  }

  get isEmpty() {
    return !this.#hasText && this.files.value.length === 0;
  }

  /** Return whether there is space for `putBack`, and tell the user if there is not. */
  requireNoText() {
    if (!this.#hasText) return true;
    this.notice.value = { text: "Send or clear the text in the message box first.", isError: true };
    return false;
  }

  /**
   * Add files, and return whether there was room for them.
   *
   * @param {File[]} files
   */
  attach(files, isOriginal = false) {
    if (this.files.value.length + files.length > MAX_FILES) {
      this.notice.value = {
        text: `You can attach up to ${MAX_FILES} files at a time.`,
        isError: true,
      };
      return false;
    }
    // A message cannot gain a file by being edited.
    if (this.editing.peek()) this.setEditing(null);
    const added = files.map((file) => ({ file, isOriginal: signal(isOriginal) }));
    this.files.value = [...this.files.value, ...added];
    return true;
  }

  /** Remove the files in order to send them. */
  takeFiles() {
    const files = this.files.peek();
    this.files.value = [];
    return files.map(({ file, isOriginal }) => ({ file, isOriginal: isOriginal.value }));
  }

  /** Read the draft from the browser's storage. */
  restore() {
    batch(() => {
      this.editing.value = load(`editing ${this.#timelineKey}`);
      this.replyingTo.value = load(`replying ${this.#timelineKey}`);
      this.text.value = load(this.#textKey) ?? this.editing.peek()?.text ?? "";
    });
  }

  /** @param {string} text */
  setText(text) {
    this.text.value = text;
    store(this.#textKey, text || null);
  }

  /**
   * Start editing a message, or return to the new message. An unfinished edit is
   * retained, and continues when the user edits that message again.
   *
   * @param {EditTarget | null} message
   */
  setEditing(message) {
    const previous = this.editing.peek();
    if (previous && previous.id !== message?.id && load(this.#textKey) !== null) {
      this.notice.value = {
        text: "Your edit wasn’t saved. Edit that message again to continue.",
        isError: false,
      };
    }
    store(`editing ${this.#timelineKey}`, message && { id: message.id, text: message.text });
    this.restore();
  }

  discardEdit() {
    store(this.#textKey, null);
    this.setEditing(null);
  }

  /** @param {ReplyTarget | null} message */
  setReplyingTo(message) {
    store(`replying ${this.#timelineKey}`, message && { id: message.id, sender: message.sender });
    this.setEditing(null);
  }

  /**
   * Remove the content in order to send it.
   *
   * @returns {DraftContent}
   */
  take() {
    const editing = this.editing.peek();
    const content = {
      text: this.text.peek().trimEnd(),
      editing,
      replyingTo: editing ? null : this.replyingTo.peek(),
    };
    this.setText("");
    if (editing) this.setEditing(null);
    else this.setReplyingTo(null);
    this.notice.value = null;
    return content;
  }

  /**
   * Undo `take` for content that was not sent. The draft must have no text.
   *
   * @param {DraftContent} content
   */
  putBack({ text, editing, replyingTo }) {
    if (editing) this.setEditing(editing);
    else this.setReplyingTo(replyingTo);
    this.setText(text);
  }

  get #hasText() {
    return this.text.value !== "" || Boolean(this.editing.value || this.replyingTo.value);
  }

  get #textKey() {
    const editing = this.editing.peek();
    return editing ? `edit ${editing.id}` : `draft ${this.#timelineKey}`;
  }
}

// All tabs share one draft per conversation, so they must not overwrite each other.
onStoredByOtherTab(() => {
  for (const draft of drafts.values()) draft.restore();
});

// An unfinished edit is a copy of the message, so it is deleted along with it.
onMessage(({ updated }) => {
  if (!updated?.redacted || !updated.is_own) return;
  store(`edit ${updated.id}`, null);
  // The first message of a thread can be edited in the timeline or in the thread.
  for (const thread of [null, updated.thread ?? updated.id]) {
    const draft = draftOf(updated.conversation, thread);
    if (draft.editing.peek()?.id === updated.id) draft.discardEdit();
  }
});
