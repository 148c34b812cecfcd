/** The page that opens while the node cannot be reached. */

import { loadAll } from "../state/storage.js";
import { safeText } from "../ui/format.js";
import { Logo } from "../ui/icons.js";
import { html } from "../vendor/preact.js";

export function Unreachable() {
  const unsent = loadAll("outbox ").sort((a, b) => a.time - b.time);
  const waiting = unsent.filter(({ error }) => !error).map(({ text }) => text);
  const refused = unsent.filter(({ error }) => error).map(({ text }) => text);
  return html`<main class="empty-state unreachable">
    <${Logo} />
    <h1>Can’t connect to gossipchat</h1>
    <p class="dim" role="status">
      Either this device is offline, or gossipchat isn’t running at ${location.host}. Your messages
      are stored there. This page will keep trying.
    </p>
    <${Texts} title="Will be sent when you’re connected" texts=${waiting} />
    <${Texts} title="Drafts, kept on this device" texts=${[...loadAll("draft "), ...refused]} />
  </main>`;
}

/** @param {{title: string, texts: string[]}} props */
function Texts({ title, texts }) {
  if (texts.length === 0) return null;
  return html`<section>
    <h2 class="small dim">${title}</h2>
    ${texts.map((text) => html`<p dir="auto">${safeText(text)}</p>`)}
  </section>`;
}
