/**
 * Typed text on its way to the node, which decides whether it is a message or a command.
 *
 * Each entry is stored in the browser until the node has it on disk, and is sent in order
 * with an idempotency token, so it is neither lost nor duplicated by a reconnection or a
 * reload. An entry never leaves the conversation that it was typed in.
 */

import { newToken, request, write } from "../api/client.js";
import { RequestError } from "../api/connection.js";
import { currentConversation, currentThread, showConversation } from "../state/navigation.js";
import { loadAll, store } from "../state/storage.js";
import { errorText, showBackgroundError, showToast } from "../ui/toast.js";
import { signal } from "../vendor/preact.js";
import { applyInputResult } from "./commands.js";
import { draftOf } from "./draft.js";
import { onMessage } from "./messages.js";

/** @import { InputResult } from "../api/schema.js" */
/** @import { Draft, DraftContent } from "./draft.js" */

/**
 * @typedef {object} OutboxFields
 * @property {string} token
 * @property {string} conversation
 * @property {string | null} thread
 * @property {number} time
 * @property {string | null} error Why the entry was not sent. It then waits for the user.
 * @property {string} [messageId] Set once the node has sent the message.
 * @property {boolean} [hasArrived] Whether the message seems to be in the timeline already.
 *
 * @typedef {DraftContent & OutboxFields} OutboxEntry
 */

/** How long a sent entry is shown, in case its message never appears in the timeline. */
const ARRIVAL_TIMEOUT_MS = 2000;

/** Text that is refused later than this stays in the timeline. It would be a surprise in
 * the composer, where it could merge with whatever the user types next. */
const PROMPT_REFUSAL_MS = 3000;

export const outbox = signal(/** @type {OutboxEntry[]} */ ([]));

/**
 * The entry that the node is handling, and our messages that have arrived meanwhile.
 *
 * @type {{entry: OutboxEntry, arrivedIds: Set<string>} | null}
 */
let inFlight = null;

let isFlushing = false;

/**
 * Return the unsent entries that this browser has stored, oldest first.
 *
 * @returns {OutboxEntry[]}
 */
export function storedEntries() {
  return loadAll("outbox ").sort((a, b) => a.time - b.time);
}

/** Load the entries that were unsent when the page was closed. */
export function restoreOutbox() {
  outbox.value = storedEntries();
}

/** @param {Draft} draft */
export function sendDraft(draft) {
  const entry = {
    ...draft.take(),
    token: newToken(),
    conversation: draft.conversationId,
    thread: draft.thread,
    time: Date.now(),
    error: null,
  };
  store(`outbox ${entry.token}`, entry);
  outbox.value = [...outbox.value, entry];
  flushOutbox();
}

/** Send the waiting entries one at a time, because a command can affect later entries. */
export async function flushOutbox() {
  if (isFlushing) return;
  isFlushing = true;
  try {
    let entry = outbox.value.find(isWaiting);
    while (entry && (await send(entry))) entry = outbox.value.find(isWaiting);
  } finally {
    isFlushing = false;
  }
}

/** @param {OutboxEntry} entry */
export function retry(entry) {
  setError(entry, null);
  flushOutbox();
}

/**
 * Move an entry back to its conversation's composer, unless that is in use.
 *
 * @param {OutboxEntry} entry
 */
export function revise(entry) {
  const draft = draftOf(entry.conversation, entry.thread);
  if (!isOpen(entry)) showConversation(entry.conversation, entry.thread);
  if (!draft.requireNoText()) return;
  draft.putBack(entry);
  discard(entry);
}

/** @param {OutboxEntry} entry */
export function discard({ token }) {
  store(`outbox ${token}`, null);
  outbox.value = outbox.value.filter((entry) => entry.token !== token);
}

/**
 * Send one entry, and return whether the connection is still open.
 *
 * @param {OutboxEntry} entry
 */
async function send(entry) {
  const arrivedIds = new Set();
  inFlight = { entry, arrivedIds };
  try {
    const { conversation, thread, text, token, editing, replyingTo } = entry;
    const fields = {
      room: conversation,
      thread,
      text,
      token,
      editing: editing?.id,
      reply_to: replyingTo?.id,
    };
    const result = await write("input", fields, entry.time);
    handleAccepted(entry, result, arrivedIds);
  } catch (error) {
    if (!(error instanceof RequestError)) throw error;
    if (error.kind === "lost") return false;
    if (error.kind === "rate_limited") await sleep(error.retryAfterSeconds * 1000);
    else handleRefused(entry, errorText(error));
  } finally {
    inFlight = null;
  }
  return true;
}

/**
 * @param {OutboxEntry} entry
 * @param {InputResult} result
 * @param {Set<string>} arrivedIds
 */
function handleAccepted(entry, result, arrivedIds) {
  if (result.sent && !arrivedIds.has(result.sent.id)) {
    store(`outbox ${entry.token}`, null);
    update(entry, { messageId: result.sent.id });
    setTimeout(() => discard(entry), ARRIVAL_TIMEOUT_MS);
  } else {
    discard(entry);
  }
  if (result.switch_to && result.switch_to.id !== entry.conversation) {
    holdBack(entry.conversation, `It was typed before ${result.switch_to.name} opened.`);
  }
  if (!isOpen(entry)) return;
  // Someone who writes in a conversation that they had not opened wants to see the answers.
  const isJoined = currentConversation.value?.is_joined;
  if (result.sent && !result.switch_to && !isJoined) {
    request("join", { room: entry.conversation, accept: false }).catch(showBackgroundError);
  }
  applyInputResult(result, draftOf(entry.conversation, entry.thread));
}

/**
 * @param {OutboxEntry} entry
 * @param {string} reason
 */
function handleRefused(entry, reason) {
  setError(entry, reason);
  holdBack(entry.conversation, "The previous message or command failed.");
  const draft = draftOf(entry.conversation, entry.thread);
  if (!isOpen(entry)) {
    showToast(`A message in ${entry.thread ? "a thread" : "another conversation"} wasn’t sent.`);
  } else if (draft.isEmpty && Date.now() - entry.time < PROMPT_REFUSAL_MS) {
    revise(entry);
    draft.notice.value = { text: reason, isError: true };
  }
}

/**
 * Stop the text that is queued behind a command, since it may be meant for elsewhere.
 *
 * @param {string} conversationId
 * @param {string} reason
 */
function holdBack(conversationId, reason) {
  for (const entry of outbox.value.filter(isWaiting)) {
    if (entry.conversation === conversationId) setError(entry, reason);
  }
}

/**
 * @param {OutboxEntry} entry
 * @param {string | null} error
 */
function setError(entry, error) {
  const changes = { error, hasArrived: false };
  store(`outbox ${entry.token}`, { ...entry, ...changes });
  update(entry, changes);
}

/**
 * @param {OutboxEntry} entry
 * @param {Partial<OutboxEntry>} changes
 */
function update({ token }, changes) {
  outbox.value = outbox.value.map((entry) =>
    entry.token === token ? { ...entry, ...changes } : entry,
  );
}

/** @param {OutboxEntry} entry */
const isWaiting = (entry) => !entry.messageId && !entry.error;

/** @param {OutboxEntry} entry */
const isOpen = (entry) =>
  entry.conversation === currentConversation.value?.id && entry.thread === currentThread.value;

/** @param {number} milliseconds */
export const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));

// A message can arrive before or after the response that reveals its ID. Either way, it
// replaces its entry in one step, so that it is never shown twice.
onMessage((message) => {
  if (!message.is_own) return;
  const sent = outbox.value.find(({ messageId }) => messageId === message.id);
  if (sent) {
    discard(sent);
  } else if (inFlight?.entry.conversation === message.conversation) {
    inFlight.arrivedIds.add(message.id);
    if (inFlight.entry.text === message.text) update(inFlight.entry, { hasArrived: true });
  }
});
