/** The parts of the UI about the team and the network, as the shell uses them. */

export { DeliveryStatus, StatusPill } from "./network/indicators.js";
export { NetworkPanel } from "./network/panel.js";
export { presenceOf } from "./network/state.js";
export { ConversationBanners, TeamBanners } from "./team/banners.js";
export { FirstRunGate, SignInPage } from "./team/first-run.js";
export { ProfileMenuItems, TeamMenu } from "./team/menus.js";
export { openPeople } from "./team/people-dialog.js";
export { openPerson } from "./team/person.js";
export { openRoomSettings, RoomMembersButton } from "./team/room-settings.js";
