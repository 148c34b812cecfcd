/** Add, list and remove the team's servers. */

import { request } from "../api/client.js";
import { DEVICE_STATE_LABELS } from "../network/devices.js";
import { devicesById, isCurrent } from "../network/state.js";
import { canInvite, runsNode, team } from "../state/team.js";
import { Button } from "../ui/button.js";
import { Note, useAction } from "../ui/controls.js";
import { Dialog, DialogActions } from "../ui/dialog.js";
import { safeName } from "../ui/format.js";
import { Icon } from "../ui/icons.js";
import { TextField } from "../ui/text-field.js";
import { showToast } from "../ui/toast.js";
import { html, useState } from "../vendor/preact.js";
import { removeServer } from "./roster-changes.js";

/** @import { ServerInfo } from "../api/schema.js" */

/** @param {ServerInfo} server */
function describeReach({ online, is_local }) {
  if (!online) return "It isn’t online yet.";
  if (is_local) return "Its address is private, so invite codes work only on its network.";
  return "New invite codes work from anywhere.";
}

/** @param {{onClose: () => void}} props */
export function AddServerDialog({ onClose }) {
  const [code, setCode] = useState("");
  const { onSubmit, error, isBusy } = useAction();

  async function add() {
    const server = await request("add_server", { code });
    showToast(`Added the server ${safeName(server.name)}. ${describeReach(server)}`);
    onClose();
  }

  return html`<${Dialog} title="Add a server" onClose=${onClose}>
    <form class="dialog-body stack" onSubmit=${onSubmit(add)}>
      <p>
        A server lets people join from anywhere, and holds messages and files while computers are
        off. On a host with a public address, open port 7946 for TCP and UDP (for phones, also TCP
        ports 80 and 443), and run:
      </p>
      <p class="secret">gossipchat server run</p>
      <${TextField}
        label="Server code"
        placeholder="gossipchat:…"
        hint="Paste the code that the command prints."
        spellcheck=${false}
        autofocus
        value=${code}
        onValue=${setCode}
        error=${error}
      />
      <${Note}>
        Whoever runs the server can read public rooms, but not direct messages or private rooms,
        unless someone in them signs in through it.
      <//>
      <${DialogActions} onCancel=${onClose} type="submit">${isBusy ? "Adding…" : "Add server"}<//>
    </form>
  <//>`;
}

/** @param {{onClose: () => void}} props */
export function ServersDialog({ onClose }) {
  const servers = team.value?.servers ?? [];
  const isCutOff = runsNode.value && !servers.some(({ online }) => online);
  return html`<${Dialog} title="Servers" class="servers" onClose=${onClose}>
    <div class="dialog-body stack">
      <ul class="item-list">
        ${servers.map((server) => html`<${ServerRow} key=${server.id} server=${server} />`)}
      </ul>
      ${servers.length === 0 && html`<p class="dim">Your team has no server.</p>`}
      ${servers.flatMap(({ name, warnings }) =>
        warnings.map(
          (text) => html`<${Note} icon="warning" isWarning>${safeName(`${name}: ${text}`)}<//>`,
        ),
      )}
      ${isCutOff && html`<${Reconnect} />`}
    </div>
  <//>`;
}

/** @param {{server: ServerInfo}} props */
function ServerRow({ server }) {
  const name = safeName(server.name);
  const state = devicesById.value.get(server.device)?.state ?? "offline";
  const details = [
    isCurrent.value && DEVICE_STATE_LABELS[state],
    server.address,
    server.web_url,
    server.version,
  ];
  const remove = () => removeServer(server);
  return html`<li>
    <${Icon} name="server" class="dim" />
    <span class="grow"><bdi>${name}</bdi><small>${safeName(details.filter(Boolean).join(" · "))}</small></span>
    ${canInvite.value && html`<${Button} aria-label="Remove ${name}" onClick=${remove}>Remove<//>`}
  </li>`;
}

/** A computer that knew only a lost server cannot learn of a replacement at a new address. */
function Reconnect() {
  const [address, setAddress] = useState("");
  const { onSubmit, error, isBusy } = useAction();
  const connect = () => request("join_cluster", { seeds: [address.trim()] });
  return html`<form class="stack" onSubmit=${onSubmit(connect)}>
    <${TextField}
      label="Address of a new server"
      placeholder="chat.example.com"
      hint="If the server was replaced by one with another address, ask an admin for it."
      spellcheck=${false}
      value=${address}
      onValue=${setAddress}
      error=${error}
    />
    <div class="dialog-actions">
      <${Button} type="submit">${isBusy ? "Connecting…" : "Connect"}<//>
    </div>
  </form>`;
}
