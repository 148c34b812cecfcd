/** Links to messages. A link names no node, so everyone opens it on their own. */

import { connectionState, onConnect, request } from "../api/client.js";
import { onWorkerMessage } from "../state/worker.js";
import { copyText, showError, showToast } from "../ui/toast.js";
import { recordInput } from "./input.js";
import { showMessage } from "./messages.js";
import { MESSAGE_LINK_PREFIX } from "./spans.js";

/** @import { Message } from "../api/schema.js" */

/** @param {Message} message */
export async function copyLink(message) {
  if (await copyText(MESSAGE_LINK_PREFIX + message.id))
    showToast("Link copied. It opens only for people who can read this message.");
}

/** The message of a notification that the user has selected, until it has been opened. */
let pendingMessage = new URLSearchParams(location.search).get("message");

/** @param {string} id */
export function openNotifiedMessage(id) {
  pendingMessage = id;
  if (connectionState.peek() === "open") openPendingMessage();
}

// A phone that has just woken up may find out only now that its connection is gone.
function openPendingMessage() {
  const id = pendingMessage;
  pendingMessage = null;
  if (!id) return;
  openLink(id, showNotified).catch((error) => {
    if (error.kind === "lost") pendingMessage ??= id;
    else showError(error);
  });
}

/**
 * @param {string} link
 * @param {(message: Message) => Promise<void>} show
 */
function openLink(link, show) {
  return request("message", { target: link }).then(show, (error) => {
    if (error.kind !== "refused") throw error;
    showToast("That message hasn’t arrived here yet, or you don’t have access to it.");
  });
}

/** @param {Message} message */
async function showNotified(message) {
  await showMessage(message);
  // Selecting a notification is input too, although the page gets no event for it. It must not
  // read the conversation in which the page was left, so it counts once that has been replaced.
  setTimeout(() => recordInput(message.n));
}

onConnect(openPendingMessage);
onWorkerMessage(({ message }) => message && openNotifiedMessage(message));

// Links are handled here, so that rendering text does not depend on the timelines.
addEventListener("click", ({ target }) => {
  const link = target instanceof Element ? target.closest("button.message-link") : null;
  if (link instanceof HTMLButtonElement) openLink(link.value, showMessage).catch(showError);
});
