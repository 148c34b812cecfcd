/** The entry point of the web UI. */

import { connect, onConnect, request } from "./api/client.js";
import { App } from "./shell/app.js";
import { followConversations } from "./state/conversations.js";
import { openConversation } from "./state/navigation.js";
import { html, render } from "./vendor/preact.js";

onConnect(async () => {
  await followConversations();
  await openConversation("#lobby");
  await request("login");
});
connect();
render(html`<${App} />`, /** @type {HTMLElement} */ (document.getElementById("root")));
