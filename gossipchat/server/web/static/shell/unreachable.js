/** The page that opens while the node cannot be reached. */

import { storedEntries } from "../conversation/outbox.js";
import { lastNode } from "../state/own-computer.js";
import { loadAll } from "../state/storage.js";
import { safeName } from "../ui/format.js";
import { Logo } from "../ui/icons.js";
import { TextList } from "../ui/text-list.js";
import { html } from "../vendor/preact.js";

export function Unreachable() {
  const unsent = storedEntries();
  const waiting = unsent.filter(({ error }) => !error).map(({ text }) => text);
  const refused = unsent.filter(({ error }) => error).map(({ text }) => text);
  return html`<main class="empty-state unreachable-page">
    <${Logo} />
    <${Advice} />
    <p class="dim" role="status">This page will reconnect by itself.</p>
    <${TextList} title="Will be sent when you’re connected" texts=${waiting} />
    <${TextList} title="Drafts, kept on this device" texts=${[...loadAll("draft "), ...refused]} />
  </main>`;
}

function Advice() {
  const { name, startCommand } = lastNode();
  if (startCommand) {
    return html`<h1>gossipchat isn’t running</h1>
      <p>To start it, run this in a terminal:</p>
      <p class="secret file-path">${startCommand}</p>
      <p>Then turn on <b>Start gossipchat when I log in</b> in Preferences.</p>`;
  }
  return html`<h1>Can’t reach <bdi>${safeName(name ?? "gossipchat")}</bdi></h1>
    <p>
      Your messages are stored there, at <b>${location.host}</b>. Either it is down, or this device
      has no connection to it. Try another network, or ask whoever runs it.
    </p>`;
}
