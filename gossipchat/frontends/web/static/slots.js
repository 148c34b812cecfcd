/** The parts of the UI about the team and the network, as the shell uses them. */

import { html } from "./vendor/preact.js";

/** @import { ConversationInfo, Message, PersonInfo } from "./api/schema.js" */
/** @import { Presence } from "./state/people.js" */

/**
 * Renders the first-run page instead of its children, which are the chat, when needed.
 *
 * @param {{children?: unknown}} props
 */
export const FirstRunGate = ({ children }) => children;

/** @param {{refusal: string}} props */
export const SignInPage = ({ refusal }) => html`<main><h1>Sign in to gossipchat</h1>${refusal}</main>`;

/** The team's name and its menu, next to the logo. */
export const TeamMenu = () => html`<b class="grow">gossipchat</b>`;

/** The `MenuItem`s about the user's profile, devices and sessions. */
export const ProfileMenuItems = () => null;

/** The status pill in the header. */
export const StatusPill = () => null;

/** The banners below the header, such as the one for a partition. */
export const TeamBanners = () => null;

/** An `aside.sheet.side-panel`, which is rendered while `isNetworkPanelOpen`. */
export const NetworkPanel = () => null;

/**
 * The delivery status after one of the user's messages. `isLatest` is true for their
 * newest message in the conversation.
 *
 * @type {(props: {message: Message, isLatest: boolean}) => unknown}
 */
export const DeliveryStatus = () => null;

/**
 * The member count in the header, which opens the room's members and settings.
 *
 * @type {(props: {conversation: ConversationInfo}) => unknown}
 */
export const RoomMembersButton = () => null;

/**
 * Banners about one conversation: an invitation, a removal or a changed key.
 *
 * @type {(props: {conversation: ConversationInfo}) => unknown}
 */
export const ConversationBanners = () => null;

export function openPeople() {}

/** @type {(conversation: ConversationInfo) => void} */
export const openRoomSettings = () => {};

/**
 * @param {PersonInfo} person
 * @returns {Presence}
 */
export function presenceOf(person) {
  if (!person.online) return "offline";
  if (!person.reachable) return "unreachable";
  return person.away ? "away" : "online";
}
