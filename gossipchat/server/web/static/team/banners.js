/** The banners about the team, the user's account and the open conversation. */

import { request } from "../api/client.js";
import {
  inviteSomeone,
  openLazyDialog,
  openRoomSettings,
  openVerification,
  removePerson,
  repeatChange,
} from "../lazy.js";
import { devices, hasMembers, hostName } from "../network/state.js";
import { conversations, privateRooms } from "../state/conversations.js";
import { isPhone, openConversation, showConversation } from "../state/navigation.js";
import { endAutostartOffer, isAutostartOffered, setAutostart } from "../state/own-computer.js";
import { describeSignInLinks, isPhoneOnly, people, self } from "../state/people.js";
import { load, store } from "../state/storage.js";
import { canInvite, canManage, canSign, isTeam, runsNode, team } from "../state/team.js";
import { Banner } from "../ui/banner.js";
import { Button, IconButton } from "../ui/button.js";
import { formatCount, formatNames, safeName } from "../ui/format.js";
import { showError } from "../ui/toast.js";
import { html, signal } from "../vendor/preact.js";
import { leaveRoom } from "./room-removal.js";

/** @import { ConversationInfo, PersonInfo, PrivateRoomInfo } from "../api/schema.js" */

/**
 * The reminder returns in every new tab, for as long as the key is on the device. A phone does
 * not show it, because the file can be moved only on the computer.
 */
const SNOOZED_KEY = "recovery key reminder snoozed";

const isReminderSnoozed = signal(sessionStorage.getItem(SNOOZED_KEY) !== null);

const HOST_NOTICE_KEY = "host notice dismissed";

/** The texts or storage keys of the banners that have been dismissed in this tab. */
const dismissed = signal(/** @type {string[]} */ ([]));

/**
 * What the user has to decide before writing in a conversation.
 *
 * @param {ConversationInfo} conversation
 */
export function decisionBanners(conversation) {
  const person = people.get(conversation.person);
  const info = privateRoomOf(conversation);
  return [
    person?.has_changed_key &&
      !person.is_self &&
      !person.is_removed &&
      ChangedKeyBanner({ person }),
    info && info.state !== "joined" && PrivateRoomBanner({ conversation, info }),
  ];
}

/**
 * The changes to who is in the room or the team that need a look, the most important first.
 *
 * @param {ConversationInfo} [conversation]
 */
export function teamBanners(conversation) {
  const info = conversation && privateRoomOf(conversation);
  const isMember = conversation && info?.state === "joined";
  const newHolder =
    conversation && !conversation.person && people.values().find((each) => each.is_new_holder);
  return [
    isMember && RemovedInviterBanner({ conversation, info }),
    isMember && PrivateRoomBanner({ conversation, info }),
    info?.is_stranded && StrandedBanner({ info }),
    RemovalBanner({ conversation }),
    RosterReport(),
    newHolder && ChangedKeyBanner({ person: newHolder }),
  ];
}

/** @param {ConversationInfo} conversation */
export function conversationHints(conversation) {
  const person = people.get(conversation.person);
  return [person && !person.is_self && DirectBanner({ person })];
}

/** @param {ConversationInfo} conversation */
function privateRoomOf(conversation) {
  // A group needs no accepting, and has no admins.
  return conversation.is_group ? undefined : privateRooms.get(conversation.id);
}

/** @param {{person: PersonInfo}} props */
function ChangedKeyBanner({ person }) {
  const confirm = () => request("verify", { user: person.id, accept: true }).catch(showError);
  const actions = html`${action("Verify", () => openVerification(person))}
    ${action("Confirm", confirm)}`;
  // Version 1.0.0 also stored this flag for a second link.
  const reason = person.admin_sign_ins > 1 && ", or an admin has issued a sign-in link for it";
  return html`<${Banner} icon="warning" class="moved-nick" actions=${actions}>
    <b>The nick <bdi>${safeName(person.handle)}</bdi> used to be someone else’s${reason}.</b> Confirm
    that you know who has it now before you write to them in private.
  <//>`;
}

/**
 * Say why a private room has left the sidebar, until the user closes it on any of their devices.
 *
 * @param {{conversation?: ConversationInfo}} props The open one has its own banner.
 */
function RemovalBanner({ conversation }) {
  const room = privateRooms
    .values()
    .filter(({ state, is_group }) => state === "removed" && !is_group)
    .map((info) => conversations.get(info.room))
    .find((each) => each?.is_open && each.id !== conversation?.id);
  if (!room) return null;
  const view = action("View", () => showConversation(room.id));
  const close = () => request("part", { room: room.id }).catch(showError);
  return html`<${Banner} icon="lock" isInfo class="room-removal" actions=${view} onDismiss=${close}>
    <b>You were removed from <bdi>${safeName(room.name)}</bdi>.</b> You won’t get its new messages.
  <//>`;
}

/** Report one undone change or request to leave at a time, so that they cannot bury the chat. */
function RosterReport() {
  const { void_changes: changes = [], leaving = [] } = team.value ?? {};
  if (changes.length > 0) {
    const [change] = changes;
    const discard = () => request("dismiss_change", { change: change.id }).catch(showError);
    const actions = html`${canSign.value && action("Repeat", () => repeatChange(change))}
      ${action("Dismiss", discard)}`;
    return html`<${Banner} icon="warning" class="void-change" actions=${actions}>
      ${safeName(change.text)}${changes.length > 1 && ` (1 of ${changes.length})`}
    <//>`;
  }
  const leaver = leaving.map((id) => people.get(id)).find((person) => person && canManage(person));
  if (!leaver) return null;
  const review = action("Review and remove", () => removePerson(leaver));
  return html`<${Banner} icon="leave" class="leave-request" actions=${review}>
    <b><bdi>${safeName(leaver.nick)}</bdi> has asked to leave the team.</b>
  <//>`;
}

export function accountBanners() {
  const person = self.value;
  if (!person) return [];
  const rename = action("Choose another", () => openLazyDialog("ProfileDialog"));
  const clash = html`<${Banner} icon="warning" actions=${rename}>
    Someone else also uses the nick <bdi>${safeName(person.handle)}</bdi>.
  <//>`;
  return [!runsNode.value && HostBanner({ person }), person.nick !== person.handle && clash];
}

/**
 * Tell a hosted person who can read their messages, until they dismiss the banner in this browser.
 *
 * @param {{person: PersonInfo}} props
 */
function HostBanner({ person }) {
  if (dismissed.value.includes(HOST_NOTICE_KEY) || load(HOST_NOTICE_KEY) !== null) return null;
  const confirm = () => {
    store(HOST_NOTICE_KEY, true);
    dismiss(HOST_NOTICE_KEY);
  };
  return html`<${Banner} icon="info" isInfo class="host-banner" actions=${action("Got it", confirm)}>
    Your host, <bdi>${hostName(person)}</bdi>, can read, write and delete as you, including direct
    messages and private rooms.
    ${isPhoneOnly(person) && " Admins can issue sign-in links for you, and your profile counts them."}
  <//>`;
}

/** The first step for a new team. The other offers matter only once somebody else can write. */
export function InviteOffer() {
  const computers = devices.value.filter(({ serverName }) => !serverName);
  const isOnlyOne = computers.length === 1 && !people.values().some(isPhoneOnly);
  if (!canInvite.value || !hasMembers.value || !isOnlyOne) return null;
  const invite = html`<${Button} variant="primary" onClick=${inviteSomeone}>Invite someone<//>`;
  return html`<${Banner} icon="people" isInfo actions=${invite}>
    <b>Your team is ready.</b> You’re the only one here so far.
  <//>`;
}

export function setupBanners() {
  const snooze = () => {
    sessionStorage.setItem(SNOOZED_KEY, "");
    isReminderSnoozed.value = true;
  };
  const keyActions = html`${action("Show me", () => openLazyDialog("RecoveryKeyDialog"))}
    <${IconButton} icon="close" label="Remind me later" onClick=${snooze} />`;
  const autostartActions = html`${action("Turn on", () => setAutostart(true).catch(showError))}
    <${IconButton} icon="close" label="No thanks" onClick=${endAutostartOffer} />`;
  return [
    isTeam.value &&
      isAutostartOffered.value &&
      html`<${Banner} icon="laptop" isInfo class="autostart-offer" actions=${autostartActions}>
      <b>Start gossipchat when you log in?</b>
      ${!isPhone.value && " Otherwise you’ll miss alerts after a restart."}
    <//>`,
    team.value?.recovery_key_path &&
      !isReminderSnoozed.value &&
      !isPhone.value &&
      html`<${Banner} icon="key" class="recovery-banner" actions=${keyActions}>
      <b>The team’s recovery key is still on this computer.</b> Move it somewhere safe.
    <//>`,
  ];
}

/** @param {{person: PersonInfo}} props */
function DirectBanner({ person }) {
  const nick = html`<bdi>${safeName(person.nick)}</bdi>`;
  if (person.is_removed) {
    return html`<${Banner} icon="info" isInfo>${nick} is no longer here.<//>`;
  }
  if (person.kind === "owner" && !person.host) return null;
  return html`<${Banner} icon="info" isInfo>
    ${nick}’s host, <bdi>${hostName(person)}</bdi>, can read this conversation.
    ${person.admin_sign_ins > 1 && ` ${describeSignInLinks(person)}`}
  <//>`;
}

/** @param {{conversation: ConversationInfo, info: PrivateRoomInfo}} props */
function PrivateRoomBanner({ conversation, info }) {
  const { room, state, invited_by: inviter } = info;
  if (state === "invited") {
    const actions = html`
      <${Button} variant="primary" onClick=${() => request("join", { room }).catch(showError)}>Join<//>
      ${action("Decline", () => leaveRoom(room).catch(showError))}
    `;
    return html`<${Banner} icon="lock" isInfo class="invitation" actions=${actions}>
      <b><bdi>${safeName(inviter?.nick ?? "Someone")}</bdi> invited you to this private room.</b>
      ${info.continues && html` It continues <bdi>${safeName(info.continues)}</bdi>, whose founder has left.`}
    <//>`;
  }
  if (state !== "joined") {
    return html`<${Banner} icon="lock" isInfo>
      You ${state === "left" ? "left" : "were removed from"} this room and won’t get new messages.
    <//>`;
  }
  const undoneCount = info.voided_invites.length + info.voided_removals.length;
  if (undoneCount === 0) return null;
  return html`<${Banner} icon="warning" actions=${action("Review", () => openRoomSettings(conversation))}>
    ${formatCount(undoneCount, "change")} to this room’s members had to be undone.
  <//>`;
}

/** @param {{conversation: ConversationInfo, info: PrivateRoomInfo}} props */
function RemovedInviterBanner({ conversation, info }) {
  const key = `invitees checked in ${info.room}`;
  const checked = /** @type {string[]} */ (load(key) ?? []);
  const nicks = info.invited_by_removed
    .filter(({ id }) => id !== self.value?.id && !checked.includes(id))
    .map(({ nick }) => safeName(nick));
  if (nicks.length === 0 || dismissed.value.includes(`${key} ${nicks}`)) return null;

  function confirm() {
    const ids = info.invited_by_removed.map(({ id }) => id);
    store(key, ids);
    dismiss(`${key} ${nicks}`);
  }

  const actions = html`${action("Review", () => openRoomSettings(conversation))}
    ${action("Dismiss", confirm)}`;
  return html`<${Banner} icon="warning" class="removed-inviter" actions=${actions}>
    <b>A device that has been removed from the team invited ${formatNames(nicks)}.</b> If it was
    stolen, check that they belong here.
  <//>`;
}

/** @param {{info: PrivateRoomInfo}} props */
function StrandedBanner({ info }) {
  const proceed = () =>
    request("continue_room", { room: info.room })
      .then((continued) => openConversation(continued.room))
      .catch(showError);
  const label = info.continued_in ? "Go to the new room" : "Continue room";
  const actions = html`<${Button} variant="primary" onClick=${proceed}>${label}<//>`;
  const text = info.continued_in
    ? html`<b>This room continues in <bdi>${safeName(info.continued_in)}</bdi>.</b>`
    : html`<b>This room’s founder has left, so nobody can appoint room admins.</b>
        ${" "}Continue it in a new room with the same members and history.`;
  return html`<${Banner} icon="info" isInfo class="stranded" actions=${actions}>
    ${text}
  <//>`;
}

/** @param {string} key */
function dismiss(key) {
  dismissed.value = [...dismissed.value, key];
}

/**
 * @param {string} label
 * @param {() => unknown} onClick
 */
function action(label, onClick) {
  return html`<${Button} onClick=${onClick}>${label}<//>`;
}
