/** One person: their devices, their safety number, and what the user can do about them. */

import { request } from "../api/client.js";
import {
  describeReadiness,
  deviceName,
  devicesById,
  hostName,
  presenceOf,
  refreshVersions,
} from "../network/state.js";
import { openConversation } from "../state/navigation.js";
import { describeSignInLinks, isPhoneOnly, people } from "../state/people.js";
import { canManage, canSign, isAdmin, ROLE_LABELS, runsNode, team } from "../state/team.js";
import { Avatar, PersonName, PRESENCE_LABELS } from "../ui/avatar.js";
import { Button } from "../ui/button.js";
import { ErrorMessage, Note, useAction, useLoaded } from "../ui/controls.js";
import { closeAllDialogs, Dialog, openDialog } from "../ui/dialog.js";
import { formatTime, safeName } from "../ui/format.js";
import { Icon } from "../ui/icons.js";
import { Menu, MenuItem } from "../ui/menu.js";
import { showError } from "../ui/toast.js";
import { html } from "../vendor/preact.js";
import { ProfileDialog } from "./account.js";
import { approveComputer, signOutHosted } from "./hosting.js";
import { openLinkFor } from "./phone.js";
import * as changes from "./roster-changes.js";

/** @import { DeviceInfo, PersonInfo } from "../api/schema.js" */

const KIND_LABELS = { owner: "", bot: "Bot", server: "" };

/** A safety number changes when a device is linked or removed, so it must not go stale. */
const SAFETY_NUMBER_POLL_INTERVAL_MS = 3000;

/** @param {{id: string}} person */
export function openPerson({ id }) {
  refreshVersions();
  openDialog(PersonDialog, { id });
}

/** @param {{id: string}} person */
export function openVerification({ id }) {
  openDialog(VerificationDialog, { id });
}

/** @param {PersonInfo} person */
export function describeRole({ role, kind }) {
  return role ? ROLE_LABELS[role] : KIND_LABELS[kind];
}

/** @param {PersonInfo} person */
export function describePresence(person) {
  // A webhook works although its bot is never signed in.
  if (person.kind === "bot" && !person.online && !person.is_removed) return "";
  const presence = presenceOf(person);
  const label = PRESENCE_LABELS[presence];
  if (presence === "away") return `${label} · ${safeName(person.away ?? "")}`;
  if (presence === "online" || presence === "unknown" || person.kind !== "owner") return label;
  const devices = person.devices.map(({ id, host }) => devicesById.value.get(host ?? id));
  if (devices.some((device) => device?.state === "online")) return label;
  const times = devices.flatMap((device) => device?.member?.since ?? []).sort();
  const lastSeen = times.at(-1);
  return lastSeen ? `${label} · last seen ${formatTime(lastSeen)}` : label;
}

/** @param {{person: PersonInfo}} props */
export function PersonMenu({ person }) {
  return html`<${Menu} label="Options for ${safeName(person.nick)}">
    ${
      person.is_self
        ? html`<${MenuItem} icon="edit" onSelect=${() => openDialog(ProfileDialog)}>Edit profile<//>`
        : html`<${MenuItem} icon="chat" onSelect=${() => sendMessage(person)}>Send a message<//>
          <${MenuItem} icon="lock" onSelect=${() => openVerification(person)}>Verify safety number<//>`
    }
    <${MenuItem} icon="laptop" onSelect=${() => openPerson(person)}>Profile and devices<//>
    <${RoleItems} person=${person} />
    <${HostedItems} person=${person} />
    <${RemovalItems} person=${person} />
  <//>`;
}

/** @param {{person: PersonInfo}} props */
function RoleItems({ person }) {
  if (isPhoneOnly(person) && person.role !== "admin") return null;
  const ownsTeam = runsNode.value && team.value?.role === "owner";
  // Whoever has the recovery key can take over, for example after the owner lost their laptop.
  const canBecomeOwner =
    person.role && person.role !== "owner" && (ownsTeam || (person.is_self && runsNode.value));
  const newRole = person.role === "admin" ? "member" : "admin";
  return html`
    ${
      ownsTeam &&
      canManage(person) &&
      html`<${MenuItem} icon="shield" onSelect=${() => changes.changeRole(person, newRole)}>
      Make ${newRole}
    <//>`
    }
    ${
      canBecomeOwner &&
      html`<${MenuItem} icon="key" onSelect=${() => changes.makeOwner(person)}>
      ${person.is_self ? "Take over with the recovery key" : "Make owner"}
    <//>`
    }
  `;
}

/** @param {{person: PersonInfo}} props */
function HostedItems({ person }) {
  if (!person.role || !person.host || person.is_self || !runsNode.value || !isAdmin.value)
    return null;
  const forPhoneOnly = html`
    <${MenuItem} icon="phone" onSelect=${() => openLinkFor(person)}>Create a sign-in link<//>
    ${canManage(person) && html`<${MenuItem} icon="laptop" onSelect=${() => approveComputer(person)}>Approve their computer<//>`}
  `;
  return html`${isPhoneOnly(person) && forPhoneOnly}
    <${MenuItem} icon="leave" onSelect=${() => signOutHosted(person)}>Sign out their phones<//>`;
}

/** @param {{person: PersonInfo}} props */
function RemovalItems({ person }) {
  if (!canManage(person)) return null;
  return html`<hr />
    <${MenuItem}
      icon="remove"
      isDanger
      description="They will stop getting new messages."
      onSelect=${() => changes.removePerson(person)}
    >Remove from team<//>`;
}

/** @param {{id: string, onClose: () => void}} props */
function PersonDialog({ id, onClose }) {
  const person = people.get(id);
  if (!person) return null;
  const role = describeRole(person);
  const deviceList = html`<h3>Devices</h3>
    <ul class="item-list person-devices">
      ${person.devices.map((device) => html`<${DeviceItem} key=${device.id} person=${person} device=${device} />`)}
    </ul>`;
  const hostNote = html`<${Note} icon="phone">
    Their host, <bdi>${hostName(person)}</bdi>, can read, write and delete as them.
    ${person.admin_sign_ins > 1 && ` ${describeSignInLinks(person)}`}
  <//>`;
  const actions = html`<div class="dialog-actions">
    <${Button} icon="lock" onClick=${() => openVerification(person)}>Verify safety number<//>
    <${Button} variant="primary" icon="chat" onClick=${() => sendMessage(person)}>Message<//>
  </div>`;
  const canHide = person.is_removed && runsNode.value && isAdmin.value;
  const hide = html`<div class="dialog-actions">
    <${Button} onClick=${() => changes.hideMessages(person)}>Hide recent messages<//>
  </div>`;
  return html`<${Dialog} title="Profile" onClose=${onClose}>
    <div class="dialog-body stack">
      <div class="row person-card">
        <${Avatar} person=${person} presence=${presenceOf(person)} size=${52} />
        <div class="grow">
          <b><${PersonName} person=${person} /></b>
          <p class="dim">${describePresence(person)}</p>
        </div>
        ${role && html`<span class="tag">${role}</span>`}
      </div>
      ${!person.is_removed && person.kind === "owner" && deviceList}
      ${!person.is_removed && (person.host || person.kind !== "owner") && hostNote}
      ${!person.is_self && !person.is_removed && actions}
      ${canHide && hide}
    </div>
  <//>`;
}

/** @param {{person: PersonInfo, device: DeviceInfo}} props */
function DeviceItem({ person, device }) {
  const isLocal = devicesById.value.get(device.id)?.isLocal;
  const name = deviceName(device);
  // Replacing the owner's primary device takes the recovery key, and works on any of their devices.
  const canReplacePrimary = canManage(person) || (person.is_self && person.role === "owner");
  const canUnlink = canManage(person) || (person.is_self && canSign.value);
  const canRemove = !isLocal && (device.is_primary ? canReplacePrimary : canUnlink);
  const canPromote = !device.is_primary && !device.host && canReplacePrimary;
  const menu = html`<${Menu} label="Options for ${name}">
    ${
      canPromote &&
      html`<${MenuItem} icon="shield" onSelect=${() => changes.makePrimary(person, device)}>Make primary<//>`
    }
    ${
      canRemove &&
      html`<${MenuItem} icon="trash" isDanger onSelect=${() => changes.removeDevice(person, device)}>
      Remove device
    <//>`
    }
  <//>`;
  return html`<li>
    <span class="tile"><${Icon} name=${device.host ? "phone" : "laptop"} /></span>
    <span class="grow">
      <bdi>${device.host ? `Through ${safeName(device.name ?? "")}` : name}</bdi><small>${isLocal && "This device · "}${describeReadiness(device)}</small>
    </span>
    ${device.is_primary && html`<span class="tag">Primary</span>`}
    ${device.host && html`<span class="tag">Browser</span>`}
    ${person.devices.length > 1 && (canPromote || canRemove) && menu}
  </li>`;
}

/** @param {{id: string, onClose: () => void}} props */
function VerificationDialog({ id, onClose }) {
  const load = () => request("verify", { user: id });
  const verification = useLoaded(load, SAFETY_NUMBER_POLL_INTERVAL_MS);
  const { run, error } = useAction();
  const person = people.get(id);
  const nick = html`<bdi>${safeName(person?.nick ?? "")}</bdi>`;
  const accept = () =>
    run(async () => {
      await request("verify", { user: id, accept: true });
      onClose();
    });
  const changedKey = html`<${Note} icon="warning" isWarning>
      This nick used to belong to a different key. They may have reinstalled gossipchat or joined
      again, or someone may be posing as them.
    <//>
    <div class="dialog-actions">
      <${Button} variant="primary" onClick=${accept}>The numbers match<//>
    </div>`;
  return html`<${Dialog} title="Safety numbers" onClose=${onClose}>
    <div class="dialog-body stack">
      <p>
        Compare these numbers with the ones that ${nick} sees, in person or on a call. If they
        match, nobody is posing as either of you. A person’s number changes when they add or
        remove a device.
      </p>
      <${SafetyNumber} label=${nick} digits=${verification.value?.safety_number} />
      <${SafetyNumber} label="You" digits=${verification.value?.own_safety_number} />
      ${person?.has_changed_key && changedKey}
      <${ErrorMessage} text=${error ?? verification.error} />
    </div>
  <//>`;
}

/** @param {{label: unknown, digits?: string}} props */
function SafetyNumber({ label, digits }) {
  return html`<div class="safety-number"><h3 class="small dim">${label}</h3><p>${digits}</p></div>`;
}

/** @param {PersonInfo} person */
function sendMessage(person) {
  closeAllDialogs();
  openConversation(person.conversation).catch(showError);
}
