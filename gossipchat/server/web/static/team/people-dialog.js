/** The People screen: the roster, invites, and the ways to add the user's own devices. */

import { isConnected } from "../network/devices.js";
import { routeLabel } from "../network/ring.js";
import {
  describeReadiness,
  deviceName,
  devicesById,
  hostName,
  isCurrent,
  presenceOf,
  refreshVersions,
} from "../network/state.js";
import { people } from "../state/people.js";
import {
  canAddAccounts,
  canInvite,
  canSign,
  isAdmin,
  isTeam,
  runsNode,
  teamName,
} from "../state/team.js";
import { Avatar, displayName, PersonName } from "../ui/avatar.js";
import { Button } from "../ui/button.js";
import { Choice, Note } from "../ui/controls.js";
import { closeAllDialogs, Dialog, openDialog } from "../ui/dialog.js";
import { formatCount, safeName } from "../ui/format.js";
import { Icon } from "../ui/icons.js";
import { SearchField } from "../ui/text-field.js";
import { html, useEffect, useState } from "../vendor/preact.js";
import { AccountsDialog } from "./account.js";
import { isAlone, showWelcome } from "./first-run.js";
import { Invites, LinkDeviceDialog } from "./invites.js";
import { describePresence, describeRole, openPerson, PersonMenu } from "./person.js";
import { PhoneDialog } from "./phone.js";

/** @import { DeviceInfo, PersonInfo } from "../api/schema.js" */

/** A longer roster is truncated until the user searches it. */
const MAX_ROWS = 100;

const MAX_CHIPS = 3;

export function openPeople() {
  openDialog(PeopleDialog);
}

/** Open the People screen with a new invite code. */
export function inviteSomeone() {
  openDialog(PeopleDialog, { createsInvite: true });
}

/** @param {{createsInvite?: boolean, onClose: () => void}} props */
function PeopleDialog({ createsInvite, onClose }) {
  const [query, setQuery] = useState("");
  const everyone = people.values().filter(({ is_removed }) => !is_removed);
  const matches = everyone
    .filter(({ nick, name }) => `${nick} ${name}`.toLowerCase().includes(query.toLowerCase()))
    .sort((a, b) => (sortKey(a) < sortKey(b) ? -1 : 1));
  const humans = everyone.filter(({ kind }) => kind !== "bot");
  const botCount = everyone.length - humans.length;
  const size = isTeam.value
    ? html`${humans.length} in <bdi>${teamName.value}</bdi>`
    : formatCount(humans.length, "person", "people");
  const bots = botCount > 0 && ` · ${formatCount(botCount, "bot")}`;
  const online = isCurrent.value && ` · ${humans.filter(isOnline).length} online`;
  const subtitle = html`${size}${online}${bots}`;
  useEffect(refreshVersions, []);
  const row = (/** @type {PersonInfo} */ person) =>
    html`<${PersonRow} key=${person.id} person=${person} />`;

  return html`<${Dialog} title="People" subtitle=${subtitle} class="large people" onClose=${onClose}>
    <div class="people-columns">
      <div class="roster">
        <${SearchField} label="Search people" value=${query} onValue=${setQuery} />
        <div class="roster-heading small dim desktop-only" aria-hidden="true">
          <span>Name</span><span>${isTeam.value && "Role"}</span><span>Devices</span>
        </div>
        <ul class="plain-list">${matches.slice(0, MAX_ROWS).map(row)}</ul>
        ${matches.length === 0 && html`<p class="dim">No one matches your search.</p>`}
        ${matches.length > MAX_ROWS && html`<p class="dim">Search to find the other ${matches.length - MAX_ROWS}.</p>`}
        <${Note}>Phones connect through a server or someone’s computer.<//>
      </div>
      <div class="people-actions">
        <h3>Invite someone</h3>
        <${InviteSection} createsInvite=${createsInvite} />
        <h3>Your devices</h3>
        <${DeviceChoices} />
      </div>
    </div>
  <//>`;
}

/** @param {{person: PersonInfo}} props */
function PersonRow({ person }) {
  const isPrivileged = person.role === "owner" || person.role === "admin";
  return html`<li class="person-row">
    <button type="button" class="row person-summary" onClick=${() => openPerson(person)}>
      <${Avatar} person=${person} presence=${presenceOf(person)} />
      <span class="grow">
        <span class="row">
          <b><${PersonName} person=${person} /></b>${person.is_self && html`<span class="dim">(you)</span>`}
        </span>
        <span class="small dim truncate">${describePresence(person)}</span>
      </span>
    </button>
    <span class="role"><span class=${isPrivileged ? "tag" : "small dim"}>${describeRole(person)}</span></span>
    <span class="chips"><${DeviceChips} person=${person} /></span>
    <${PersonMenu} person=${person} />
  </li>`;
}

/** @param {{person: PersonInfo}} props */
function DeviceChips({ person }) {
  if (person.kind !== "owner") {
    const host = devicesById.value.get(person.devices[0]?.id);
    return html`<span class="chip ${isCurrent.value && host && isConnected(host) ? "" : "off"}">
      <${Icon} name="server" /><bdi class="truncate">via ${hostName(person)}</bdi>
    </span>`;
  }
  const hiddenCount = person.devices.length - MAX_CHIPS;
  return html`${person.devices.slice(0, MAX_CHIPS).map(deviceChip)}
    ${hiddenCount > 0 && html`<span class="small dim">+${hiddenCount}</span>`}`;
}

/** @param {DeviceInfo} info */
function deviceChip(info) {
  const device = devicesById.value.get(info.host ?? info.id);
  const isOn = isCurrent.value && device !== undefined && isConnected(device);
  const name = info.host ? `via ${safeName(info.name ?? "")}` : deviceName(info);
  const route = isOn && !info.host && routeLabel(device);
  return html`<span class="device-status">
    <span class="chip ${isOn ? "" : "off"}" title=${name}>
      <${Icon} name=${info.host ? "phone" : "laptop"} /><bdi class="truncate">${name}</bdi>${route && `· ${route}`}
    </span>
    <span class="small dim">${describeReadiness(info)}</span>
  </span>`;
}

/** @param {{createsInvite?: boolean}} props */
function InviteSection({ createsInvite }) {
  if (canInvite.value) {
    return html`<p class="dim">Send a code privately to one person. They start gossipchat on their computer and choose <b>Join with an invite code</b>.</p>
      <${Invites} createsAtOnce=${createsInvite} />`;
  }
  if (isAlone.value && runsNode.value) {
    const setUp = () => {
      closeAllDialogs();
      showWelcome();
    };
    return html`<p class="dim">You need a team to invite people.</p>
      <${Button} variant="primary" onClick=${setUp}>Create or join a team<//>`;
  }
  if (!isTeam.value) {
    return html`<p class="dim">
      This cluster has no invites. Anyone who has its key can join
      with <code>--seed</code> and <code>--keyring</code>.
    </p>`;
  }
  const reason = isAdmin.value
    ? "Use your primary device to invite people."
    : "Only admins can invite people. Ask one of them for a code.";
  return html`<p class="dim">${reason}</p>`;
}

function DeviceChoices() {
  return html`
    ${
      canSign.value &&
      html`<${Choice}
      icon="laptop"
      title="Link another device"
      description="Same name, same messages"
      onClick=${() => openDialog(LinkDeviceDialog)}
    />`
    }
    <${Choice}
      icon="phone"
      title="Sign in on a phone"
      description="Scan a code. No app store needed."
      onClick=${() => openDialog(PhoneDialog)}
    />
    ${
      canAddAccounts.value &&
      html`<button type="button" class="link small" onClick=${() => openDialog(AccountsDialog)}>
      Add someone who will use only a browser
    </button>`
    }
  `;
}

/** @param {PersonInfo} person */
function isOnline(person) {
  return person.online && person.reachable;
}

/** @param {PersonInfo} person */
function sortKey(person) {
  const flags = [person.is_self, person.kind !== "bot", isOnline(person)]
    .map((flag) => (flag ? 0 : 1))
    .join("");
  return `${flags}${displayName(person).toLowerCase()} ${person.id}`;
}
