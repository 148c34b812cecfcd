/** The page that opens while the node cannot be reached. */

import { storedEntries } from "../conversation/outbox.js";
import { loadAll } from "../state/storage.js";
import { Logo } from "../ui/icons.js";
import { TextList } from "../ui/text-list.js";
import { html } from "../vendor/preact.js";

export function Unreachable() {
  const unsent = storedEntries();
  const waiting = unsent.filter(({ error }) => !error).map(({ text }) => text);
  const refused = unsent.filter(({ error }) => error).map(({ text }) => text);
  return html`<main class="empty-state unreachable-page">
    <${Logo} />
    <h1>Can’t connect to gossipchat</h1>
    <p class="dim" role="status">
      Either this device is offline, or gossipchat isn’t running at ${location.host}. Your messages
      are stored there. This page will keep trying.
    </p>
    <${TextList} title="Will be sent when you’re connected" texts=${waiting} />
    <${TextList} title="Drafts, kept on this device" texts=${[...loadAll("draft "), ...refused]} />
  </main>`;
}
