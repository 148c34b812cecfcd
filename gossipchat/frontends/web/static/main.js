/** The entry point of the web UI. */

import { connect, onConnect, request } from "./api/client.js";
import { loadCommands } from "./conversation/commands.js";
import { followMessages } from "./conversation/messages.js";
import { flushOutbox, restoreOutbox } from "./conversation/outbox.js";
import { restoreUploads } from "./files/uploads.js";
import { App } from "./shell/app.js";
import { conversations, followConversations, LOBBY } from "./state/conversations.js";
import { currentConversation, openConversation, showConversation } from "./state/navigation.js";
import { self } from "./state/people.js";
import { load } from "./state/storage.js";
import { showBackgroundError } from "./ui/toast.js";
import { html, render } from "./vendor/preact.js";

/** Load the state that the chat needs. This runs again after every reconnection. */
async function synchronize() {
  // The node forgets the away status along with the connection.
  const away = self.value?.away;
  await Promise.all([followConversations(), followMessages()]);
  if (!currentConversation.value) restoreSession();
  await request("login");
  flushOutbox();
  if (away) await request("away", { text: away });
  await loadCommands();
}

/** Return to where the user was when the page was last open. */
function restoreSession() {
  restoreOutbox();
  restoreUploads();
  const last = conversations.get(load("conversation"));
  if (last) showConversation(last.id);
  else openConversation(LOBBY);
}

onConnect(() => synchronize().catch(showBackgroundError));
connect();
render(html`<${App} />`, /** @type {HTMLElement} */ (document.getElementById("root")));
