/** The dialog that lists a conversation's pinned messages. */

import { list, write } from "../api/client.js";
import { Button } from "../ui/button.js";
import { Dialog, openDialog } from "../ui/dialog.js";
import { safeName } from "../ui/format.js";
import { errorText } from "../ui/toast.js";
import { html, useState } from "../vendor/preact.js";
import { showMessage } from "./messages.js";
import { usePagedList } from "./paged-list.js";
import { MessageSummary, watchMessages } from "./results.js";

/** @import { ConversationInfo, Message } from "../api/schema.js" */

/** @param {ConversationInfo} conversation */
export const openPins = (conversation) => openDialog(Pins, { conversation });

/** @param {{conversation: ConversationInfo, onClose: () => void}} props */
function Pins({ conversation, onClose }) {
  const room = conversation.id;
  const {
    items: messages,
    error,
    isLoading,
  } = usePagedList({
    key: room,
    // The node sends all pins at once.
    readPage: async () => (await list("pins", { room })).reverse(),
    watch: (refresh) => [watchMessages(refresh)],
  });
  const [refusal, setRefusal] = useState("");

  /** @param {Message} message */
  function renderPin(message) {
    const open = () => {
      onClose();
      showMessage(message);
    };
    const unpin = () =>
      write("unpin", { target: message.id }).catch((failure) => setRefusal(errorText(failure)));
    return html`<li key=${message.id} class="row">
      <button type="button" class="option result grow" onClick=${open}><${MessageSummary} message=${message} /></button>
      <${Button} aria-label="Unpin the message from ${safeName(message.nick)}" onClick=${unpin}>Unpin<//>
    </li>`;
  }

  const isEmpty = messages.length === 0 && !isLoading;
  const emptyText =
    error ?? "Nothing is pinned yet. To pin a message, open its “More actions” menu.";
  return html`<${Dialog} title="Pinned messages" subtitle=${safeName(conversation.name)} class="large" onClose=${onClose}>
    <ul class="search-results plain-list">${messages.map(renderPin)}</ul>
    <p class="search-status dim" role="status">${isEmpty ? emptyText : refusal}</p>
  <//>`;
}
