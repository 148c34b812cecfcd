/** Links to messages. A link names no node, so everyone opens it on their own. */

import { request } from "../api/client.js";
import { copyText, showError, showToast } from "../ui/toast.js";
import { showMessage } from "./messages.js";
import { MESSAGE_LINK_PREFIX } from "./spans.js";

/** @import { Message } from "../api/schema.js" */

/** @param {Message} message */
export async function copyLink(message) {
  if (await copyText(MESSAGE_LINK_PREFIX + message.id))
    showToast("Link copied. It opens only for people who can read this message.");
}

/** @param {string} link */
function openLink(link) {
  request("message", { target: link }).then(
    (message) => showMessage(message),
    (error) =>
      error.kind === "refused"
        ? showToast("That message hasn’t arrived here yet, or you don’t have access to it.")
        : showError(error),
  );
}

// Links are handled here, so that rendering text does not depend on the timelines.
addEventListener("click", ({ target }) => {
  const link = target instanceof Element ? target.closest("button.message-link") : null;
  if (link instanceof HTMLButtonElement) openLink(link.value);
});
