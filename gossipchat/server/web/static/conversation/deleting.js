/** Deleting one's own message. */

import { write } from "../api/client.js";
import { confirmAction } from "../ui/dialog.js";
import { showError } from "../ui/toast.js";
import { focusComposer } from "./focus.js";

/**
 * Delete a message, if the user confirms that.
 *
 * @param {{id: string, attachment?: unknown}} message
 */
export async function deleteMessage(message) {
  const isConfirmed = await confirmAction({
    title: "Delete message?",
    body: `${message.attachment ? "The message and its file" : "It"} will be deleted for everyone. This can’t be undone.`,
    action: "Delete",
  });
  if (!isConfirmed) return;
  write("redact", { target: message.id }).then(focusComposer, showError);
}
