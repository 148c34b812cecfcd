/**
 * Files on their way to the node. An upload never leaves the conversation that it was sent in.
 *
 * A browser cannot reopen a file after a reload, so only the caption is stored. Uploads bypass
 * the outbox, because a large file must not hold up the text that is typed after it.
 */

import { newToken, onConnect, request, write } from "../../api/client.js";
import { RequestError } from "../../api/connection.js";
import { currentConversation, showConversation } from "../../state/navigation.js";
import { load, loadAll, store } from "../../state/storage.js";
import { confirmAction } from "../../ui/dialog.js";
import { safeName } from "../../ui/format.js";
import { errorText, showToast } from "../../ui/toast.js";
import { signal } from "../../vendor/preact.js";
import { draftOf, hasAttachedFiles } from "../draft.js";
import { onMessage } from "../messages.js";
import { sleep } from "../outbox.js";

/** @import { Draft, ReplyTarget } from "../draft.js" */

/**
 * @typedef {"queued" | "offline" | "uploading" | "finishing" | "arrived" | "failed"} Stage
 *
 * @typedef {object} UploadRecord The part of an upload that is stored in the browser.
 * @property {string} token
 * @property {string} conversation
 * @property {string | null} thread
 * @property {number} time
 * @property {string} name
 * @property {number} size
 * @property {string} text
 * @property {ReplyTarget | null} replyingTo
 */

const UNREADABLE = "The file can’t be read. If it is a folder, compress it first.";
const PAGE_CLOSED = "The page was closed during the upload. Select Edit and attach the file again.";

/** The number of bytes by which the node recognizes a file's format. */
const START_BYTES = 512;

export const uploads = signal(/** @type {Upload[]} */ ([]));

export class Upload {
  stage = signal(/** @type {Stage} */ ("queued"));
  sentBytes = signal(0);
  error = signal("");
  /** Whether the node sends the file only as the original, with any location in it. */
  needsOriginal = false;
  /** The files that were sent together, of which the first has the caption. */
  batch = /** @type {Upload[]} */ ([]);
  #attempt = new AbortController();
  #releaseLock = () => {};

  /**
   * @param {UploadRecord} record
   * @param {File | null} file It is null if the page has been reloaded.
   */
  constructor(record, file, isOriginal = false) {
    this.record = record;
    this.file = file;
    this.isOriginal = isOriginal;
  }

  /** Show the upload, and return a promise that resolves once it is sent or discarded. */
  show() {
    uploads.value = [...uploads.value, this];
    return new Promise((resolve) => {
      this.#releaseLock = () => resolve(null);
    });
  }

  /** Send the file from its start. The token prevents a second message. */
  async send() {
    if (!this.file) return;
    const attempt = new AbortController();
    this.#attempt = attempt;
    this.needsOriginal = false;
    this.sentBytes.value = 0;
    this.stage.value = "uploading";
    /** @type {string | null} */
    let caption = null;
    try {
      const { text } = this.record;
      caption = text && (await request("caption", { text })).text;
      const { warning } = await this.#transfer(this.file, caption, attempt.signal);
      this.discard();
      if (warning) showToast(`Sent, but ${warning}.`);
    } catch (error) {
      if (attempt.signal.aborted) return;
      if (error instanceof RequestError && error.kind === "lost") {
        this.stage.value = "offline";
        return;
      }
      this.needsOriginal = error instanceof RequestError && error.kind === "confirmation_needed";
      this.fail(errorText(error));
      if (caption === null) this.#holdBackBatch();
      if (this.needsOriginal) await this.#askAboutLocation();
      else if (this.record.conversation !== currentConversation.value?.id)
        showToast(`${safeName(this.record.name)} wasn’t sent in another conversation.`);
    }
  }

  async sendOriginal() {
    this.isOriginal = true;
    await this.send();
  }

  /** Send no file without its refused caption, and return them to the composer if it is free. */
  #holdBackBatch() {
    const { conversation, thread } = this.record;
    const waiting = this.batch.filter(
      (upload) => uploads.value.includes(upload) && /queued|offline/.test(upload.stage.value),
    );
    for (const upload of waiting) upload.fail("The caption wasn’t accepted.");
    const draft = draftOf(conversation, thread);
    if (!draft.isEmpty || conversation !== currentConversation.value?.id) return;
    for (const upload of [this, ...waiting]) upload.revise();
    draft.notice.value = { text: this.error.value, isError: true };
  }

  async #askAboutLocation() {
    const hasAgreed = await confirmAction({
      title: "Send with its location?",
      body: `${safeName(this.record.name)} may contain the place where it was taken, which can’t be removed from this file. Everyone who can read the message could see it.`,
      action: "Send original",
      variant: "primary",
    });
    if (hasAgreed) await this.sendOriginal();
  }

  /** @param {string} reason */
  fail(reason) {
    this.#attempt.abort();
    this.error.value = reason;
    this.stage.value = "failed";
  }

  /** Move the file and its caption back to the composer, unless that has other text. */
  revise() {
    const { conversation, thread, text, replyingTo } = this.record;
    const draft = draftOf(conversation, thread);
    if (thread) showConversation(conversation, thread);
    if (text || replyingTo) {
      if (!draft.requireNoText()) return;
      draft.putBack({ text, replyingTo, editing: null });
    }
    if (this.file) draft.attach([this.file], this.isOriginal);
    this.discard();
  }

  discard() {
    store(keyOf(this.record), null);
    uploads.value = uploads.value.filter((upload) => upload !== this);
    this.#releaseLock();
  }

  /**
   * @param {File} file
   * @param {string} text
   * @param {AbortSignal} canceled
   */
  async #transfer(file, text, canceled) {
    const { conversation: room, thread, name, size, replyingTo, token, time } = this.record;
    const start = await readStart(file);
    const original = this.isOriginal;
    const { upload } = await request("upload", { room, name, size, original, start });
    try {
      canceled.throwIfAborted();
      await put(`uploads/${upload}`, file, canceled, (bytes) => (this.sentBytes.value = bytes));
      canceled.throwIfAborted();
      this.stage.value = "finishing";
      return await sendFile({ upload, text, token, thread, reply_to: replyingTo?.id }, time);
    } catch (error) {
      // If this fails, the connection has closed, which also discards the upload.
      request("cancel_upload", { upload }).catch(() => {});
      throw error;
    }
  }
}

/**
 * Send a draft's files in order, with its text as the caption of the first.
 *
 * @param {Draft} draft
 */
export function sendFiles(draft) {
  const { text, replyingTo } = draft.take();
  const batch = draft.takeFiles().map(({ file, isOriginal }, index) => {
    const record = {
      token: newToken(),
      conversation: draft.conversationId,
      thread: draft.thread,
      time: Date.now(),
      name: file.name,
      size: file.size,
      text: index === 0 ? text : "",
      replyingTo: index === 0 ? replyingTo : null,
    };
    const upload = new Upload(record, file, isOriginal);
    const finished = upload.show();
    withLock(record, () => finished);
    store(keyOf(record), record);
    return upload;
  });
  batch[0].batch = batch;
  sendInOrder(batch, "queued");
}

/** Show the uploads of closed pages. The tab that owns an upload holds its lock. */
export function restoreUploads() {
  for (const record of loadAll("upload ").sort((a, b) => a.time - b.time)) {
    withLock(record, () => {
      if (!load(keyOf(record))) return null;
      const upload = new Upload(record, null);
      upload.fail(PAGE_CLOSED);
      return upload.show();
    });
  }
}

/**
 * @param {Upload[]} batch
 * @param {Stage} stage An upload that has left this stage, as by being canceled, is skipped.
 */
async function sendInOrder(batch, stage) {
  for (const upload of batch) {
    if (upload.stage.value === stage) await upload.send();
  }
}

/** @param {UploadRecord} record */
const keyOf = ({ token }) => `upload ${token}`;

/**
 * @param {UploadRecord} record
 * @param {() => unknown} work
 */
function withLock(record, work) {
  // Locks are unavailable over plain HTTP, except on localhost.
  if (navigator.locks) navigator.locks.request(keyOf(record), work);
  else work();
}

/**
 * Return the first bytes of a file in base64, or throw if it cannot be read.
 *
 * @param {File} file
 */
async function readStart(file) {
  try {
    // A folder can have the size 0, and reading an empty slice of it would succeed.
    const start = await (file.size > 0 ? file.slice(0, START_BYTES) : file).arrayBuffer();
    return btoa(String.fromCharCode(...new Uint8Array(start)));
  } catch {
    throw new Error(UNREADABLE);
  }
}

/**
 * Send a file's content. Unlike `fetch`, `XMLHttpRequest` reports progress.
 *
 * A broken connection is not an error here, because `send_file` then reports the cause.
 *
 * @param {string} url
 * @param {File} file
 * @param {AbortSignal} canceled
 * @param {(bytes: number) => void} onProgress
 */
function put(url, file, canceled, onProgress) {
  return new Promise((resolve, reject) => {
    const http = new XMLHttpRequest();
    http.upload.onprogress = ({ loaded }) => onProgress(loaded);
    http.onloadend = () =>
      http.status >= 400 ? reject(new Error(http.responseText)) : resolve(null);
    canceled.addEventListener("abort", () => http.abort());
    http.open("PUT", url);
    http.send(file);
  });
}

/**
 * @param {{upload: string, text: string, token: string, thread: string | null, reply_to?: string}} fields
 * @param {number} writtenAt
 */
async function sendFile(fields, writtenAt) {
  while (true) {
    try {
      return await write("send_file", fields, writtenAt);
    } catch (error) {
      if (!(error instanceof RequestError && error.kind === "rate_limited")) throw error;
      await sleep(error.retryAfterSeconds * 1000);
    }
  }
}

onConnect(() => sendInOrder(uploads.value, "offline"));

// The message can arrive before the response, and must not be shown twice until then.
onMessage(({ is_own, attachment, conversation }) => {
  if (!is_own || !attachment) return;
  const upload = uploads.value.find(
    ({ stage, record }) =>
      stage.value === "finishing" &&
      record.conversation === conversation &&
      record.name === attachment.name,
  );
  if (upload) upload.stage.value = "arrived";
});

addEventListener("beforeunload", (event) => {
  if (hasAttachedFiles() || uploads.value.some(({ file }) => file)) event.preventDefault();
});
