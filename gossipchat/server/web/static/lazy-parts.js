/** The parts of the UI that the first screen does not need. Use them through `lazy.js`. */

export { openPins } from "./conversation/pins.js";
export { NetworkPanel } from "./network/panel.js";
export { openDoNotDisturb } from "./shell/do-not-disturb.js";
export { openExport } from "./shell/export.js";
export { openHelp } from "./shell/help.js";
export { openNewGroup } from "./shell/new-group.js";
export { openPreferences } from "./shell/preferences.js";
export { openCreateRoom, openRoomBrowser } from "./shell/rooms.js";
export {
  AccountsDialog,
  IrcDialog,
  ProfileDialog,
  RecoveryKeyDialog,
  SessionsDialog,
  signOut,
} from "./team/account.js";
export { LinkComputerDialog } from "./team/hosting.js";
export { LinkDeviceDialog } from "./team/invites.js";
export { JoinDialog } from "./team/join.js";
export { leaveTeam } from "./team/leave.js";
export { inviteSomeone, openPeople } from "./team/people-dialog.js";
export { openPerson, openVerification } from "./team/person.js";
export { PhoneDialog } from "./team/phone.js";
export { openRoomSettings } from "./team/room-settings.js";
export { removePerson, repeatChange } from "./team/roster-changes.js";
export { AddServerDialog, ServersDialog } from "./team/servers.js";
export { Welcome } from "./team/welcome.js";
export { default as emoji } from "./vendor/emoji.js";
