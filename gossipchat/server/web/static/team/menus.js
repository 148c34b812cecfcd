/** The team's menu, and the part of the profile menu about the user's devices and sessions. */

import { inviteSomeone, leaveTeam, openLazyDialog, openPeople, signOut } from "../lazy.js";
import { devices } from "../network/state.js";
import { isPhoneOnly, self } from "../state/people.js";
import { canInvite, canSign, isTeam, runsNode, team, teamName } from "../state/team.js";
import { Icon } from "../ui/icons.js";
import { Menu, MenuItem } from "../ui/menu.js";
import { html } from "../vendor/preact.js";
import { isAlone, showWelcome } from "./first-run.js";

/** @import { IconName } from "../ui/icons.js" */

export function TeamMenu() {
  const content = html`<bdi class="truncate">${teamName.value}</bdi><${Icon} name="down" class="dim" />`;
  const canLeave = isTeam.value && runsNode.value;
  const canSwitch = canLeave && (devices.value.length === 1 || team.value?.is_removed);
  return html`<${Menu} label="${teamName.value}: team menu" class="team-menu" content=${content}>
    ${canInvite.value && html`<${MenuItem} icon="ticket" onSelect=${inviteSomeone}>Invite someone<//>`}
    ${
      isAlone.value &&
      runsNode.value &&
      html`<${MenuItem} icon="plus" onSelect=${showWelcome}>Create or join a team<//>`
    }
    <${MenuItem} icon="people" onSelect=${openPeople}>People<//>
    ${isTeam.value && runsNode.value && dialogItem("phone", "Browser-only people", "AccountsDialog")}
    ${canInvite.value && dialogItem("plus", "Add a server", "AddServerDialog")}
    ${Boolean(team.value?.servers.length) && dialogItem("server", "Servers", "ServersDialog")}
    ${team.value?.recovery_key_path && dialogItem("key", "Recovery key", "RecoveryKeyDialog")}
    ${canSwitch && dialogItem("ticket", "Join another team", "JoinDialog")}
    ${canLeave && html`<hr /><${MenuItem} icon="leave" isDanger onSelect=${leaveTeam}>Leave team<//>`}
  <//>`;
}

export function ProfileMenuItems() {
  return html`
    ${dialogItem("edit", "Edit profile", "ProfileDialog")}
    ${canSign.value && dialogItem("laptop", "Link another device", "LinkDeviceDialog")}
    ${self.value && isPhoneOnly(self.value) && dialogItem("laptop", "Link a computer", "LinkComputerDialog")}
    ${dialogItem("phone", "Sign in on a phone", "PhoneDialog")}
    ${dialogItem("shield", "Sessions", "SessionsDialog")}
    ${dialogItem("hash", "IRC settings", "IrcDialog")}
    <${MenuItem} icon="leave" onSelect=${signOut}>Sign out<//>
  `;
}

/**
 * @param {IconName} icon
 * @param {string} label
 * @param {Parameters<typeof openLazyDialog>[0]} dialog
 */
function dialogItem(icon, label, dialog) {
  return html`<${MenuItem} icon=${icon} onSelect=${() => openLazyDialog(dialog)}>${label}<//>`;
}
