/** Choose the server or computer that a browser signs in to, or that runs a webhook. */

import { team } from "../state/team.js";
import { Radio } from "../ui/controls.js";
import { safeName } from "../ui/format.js";
import { html } from "../vendor/preact.js";

/** @import { ServerInfo } from "../api/schema.js" */

/** Return the online servers that other devices can reach, those with a public address first. */
export function reachableServers() {
  const reachable = (team.value?.servers ?? []).filter(({ online, web_url }) => online && web_url);
  return reachable.sort((a, b) => +a.is_local - +b.is_local);
}

/**
 * @param {object} props
 * @param {string} props.legend
 * @param {string | null} props.value The ID of a server, or null for this computer.
 * @param {(id: string | null) => void} props.onValue
 */
export function HostChoice({ legend, value, onValue }) {
  const servers = team.value?.servers ?? [];
  if (servers.length === 0) return null;

  /** @type {(id: string | null, label: string, hint: string, isUsable: boolean) => unknown} */
  function option(id, label, hint, isUsable) {
    return html`<${Radio} key=${id} name=${legend} checked=${value === id} disabled=${!isUsable} onChange=${() => onValue(id)}>
      <span class=${isUsable ? "" : "dim"}>${label}<small>${hint}</small></span>
    <//>`;
  }

  /** @param {ServerInfo} server */
  function serverOption({ id, name, online, web_url }) {
    const reach = safeName(web_url ?? "Phones and other computers can’t reach it");
    return option(id, `The server ${safeName(name)}`, online ? reach : "Offline", online);
  }

  return html`<fieldset class="choices">
    <legend>${legend}</legend>
    ${servers.map(serverOption)}${option(null, "This computer", "Works only while it is on", true)}
  </fieldset>`;
}
