/** The entry point of the web UI. */

import { connect, onConnect, request } from "./api/client.js";
import { firstSocket } from "./api/first-socket.js";
import { loadCommands } from "./conversation/commands.js";
import { restoreUploads } from "./conversation/files/uploads.js";
import { followMessages, openTimeline } from "./conversation/messages.js";
import { flushOutbox, restoreOutbox, sleep } from "./conversation/outbox.js";
import { resumeSearch } from "./conversation/search.js";
import { prefetchParts } from "./lazy.js";
import { App } from "./shell/app.js";
import { conversations, followConversations, LOBBY } from "./state/conversations.js";
import { followHistory } from "./state/history.js";
import { currentConversation, showConversation } from "./state/navigation.js";
import { self } from "./state/people.js";
import { load } from "./state/storage.js";
import { followTeam } from "./state/team.js";
import { showBackgroundError } from "./ui/toast.js";
import { html, render } from "./vendor/preact.js";

/** How long people and members wait for the first messages. Backfill can delay those. */
const HISTORY_HEAD_START_MS = 250;

/** Load what the first screen shows, before hundreds of people and members compete with it. */
async function loadEssentials() {
  followTeam();
  await Promise.all([followConversations(), followMessages()]);
  if (currentConversation.value) return;
  const conversationId = restoreSession();
  // The node reads the history while the browser renders the rest of the page.
  const shown = openTimeline(conversationId).then(nextPaint);
  await Promise.race([shown, sleep(HISTORY_HEAD_START_MS)]);
}

/** Resolve after the next frame has been painted. A hidden tab has no frames. */
function nextPaint() {
  return new Promise((resolve) => requestAnimationFrame(() => setTimeout(resolve)));
}

/** Go online and send what is waiting. This runs again after every reconnection. */
async function logIn() {
  // The node forgets the away status along with the connection.
  const away = self.value?.away;
  await request("login", { time_zone: Intl.DateTimeFormat().resolvedOptions().timeZone });
  flushOutbox();
  if (away) await request("away", { text: away });
  await loadCommands();
}

/** Return to where the user was when the page was last open, and return that conversation's ID. */
function restoreSession() {
  restoreOutbox();
  restoreUploads();
  const id = conversations.get(load("conversation"))?.id ?? LOBBY;
  showConversation(id);
  followHistory(resumeSearch);
  return currentConversation.value?.id ?? id;
}

prefetchParts(() => import("./lazy-parts.js"));
onConnect(() => logIn().catch(showBackgroundError));
connect(firstSocket, () => loadEssentials().catch(showBackgroundError));
render(html`<${App} />`, /** @type {HTMLElement} */ (document.getElementById("root")));
