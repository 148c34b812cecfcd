/** Text that only this browser has, for the pages that cannot show it in its conversation. */

import { html } from "../vendor/preact.js";
import { safeText } from "./format.js";

/** @param {{title: string, texts: string[]}} props */
export function TextList({ title, texts }) {
  if (texts.length === 0) return null;
  return html`<section class="text-list">
    <h2 class="small dim">${title}</h2>
    ${texts.map((text) => html`<p dir="auto">${safeText(text)}</p>`)}
  </section>`;
}
