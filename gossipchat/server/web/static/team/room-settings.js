/** The members and settings of a room. */

import { request, write } from "../api/client.js";
import { hostName, presenceOf } from "../network/state.js";
import { canArchive, conversations, privateRooms } from "../state/conversations.js";
import { people, self } from "../state/people.js";
import { roomMembers } from "../state/room-members.js";
import { isAdmin, isTeam, runsNode } from "../state/team.js";
import { Avatar, PersonName } from "../ui/avatar.js";
import { Button } from "../ui/button.js";
import { Checkbox, ErrorMessage, Note, useAction } from "../ui/controls.js";
import { confirmAction, Dialog, openDialog } from "../ui/dialog.js";
import { formatCount, safeName } from "../ui/format.js";
import { Menu, MenuItem } from "../ui/menu.js";
import { TextField } from "../ui/text-field.js";
import { html, useState } from "../vendor/preact.js";
import { openPerson } from "./person.js";
import { leaveRoom, removeFromRoom, setRoomAdmin } from "./room-removal.js";
import { RoomWebhooks } from "./webhooks.js";

/** @import { ConversationInfo, PersonInfo, PrivateRoomInfo, RoomMemberInfo } from "../api/schema.js" */

/**
 * @typedef {object} RoomContext
 * @property {string} room The room's conversation ID.
 * @property {(action: () => Promise<unknown>) => void} change Sends a request and shows its error.
 */

const MAX_MEMBER_ROWS = 100;
const MAX_SUGGESTIONS = 5;

const RANK_LABELS = { founder: "Founder", admin: "Room admin", member: "" };

const FOUNDER_WARNING =
  "You are this room’s founder. If you leave, you can’t return, and nobody can appoint room admins " +
  "until a member continues it in a new room.";

/** @param {ConversationInfo} conversation */
export function openRoomSettings(conversation) {
  if (conversation.person) openPerson({ id: conversation.person });
  else if (conversation.is_group) openDialog(GroupDialog, { room: conversation.id });
  else openDialog(RoomDialog, { room: conversation.id });
}

/** @param {{room: string, onClose: () => void}} props */
function GroupDialog({ room, onClose }) {
  const rows = (privateRooms.get(room)?.members ?? []).map(
    (member) => html`<${MemberRow}
      key=${member.id}
      person=${people.get(member.id) ?? member}
      note=${member.host && hostNote(safeName(member.host))}
      tags=${[]}
    />`,
  );
  return html`<${Dialog} title="Group" class="room-settings" onClose=${onClose}>
    <div class="dialog-body stack">
      <${Note} icon="lock">
        Only these people can read this conversation, along with anyone who manages a computer or
        server that one of them uses. To include someone else, start a new group.
      <//>
      <ul class="item-list room-member-list">${rows}</ul>
    </div>
  <//>`;
}

/** @param {{room: string, onClose: () => void}} props */
function RoomDialog({ room, onClose }) {
  const { run, error } = useAction();
  const conversation = conversations.get(room);
  if (!conversation) return null;
  const privateRoom = privateRooms.get(room);
  const ownRank = privateRoom?.members.find(({ id }) => id === self.value?.id)?.rank;
  const isRoomAdmin = conversation.is_moderator;
  const addsWebhooks = (!isTeam.value || isAdmin.value) && (!privateRoom || isRoomAdmin);
  const isOutside = privateRoom && privateRoom.state !== "joined";
  const canPost =
    !isOutside && !conversation.is_archived && (isAdmin.value || !conversation.is_restricted);

  /** @type {RoomContext} */
  const context = { room, change: run };
  const members = privateRoom
    ? html`<${PrivateMembers} ...${context} info=${privateRoom} ownRank=${ownRank} />`
    : html`<${PublicMembers} ...${context} canAdd=${!conversation.is_archived} />`;
  return html`<${Dialog}
    title=${html`<bdi>${safeName(conversation.name)}</bdi>`}
    subtitle=${privateRoom ? "Private room" : "Public room"}
    class="large room-settings"
    onClose=${onClose}
  >
    <div class="dialog-body stack">
      <${ErrorMessage} text=${error} />
      ${members}
      <h3>Settings</h3>
      <${TopicForm} ...${context} topic=${conversation.topic} canChange=${canPost} />
      ${isRoomAdmin && !privateRoom && html`<${RestrictSwitch} ...${context} isRestricted=${conversation.is_restricted} />`}
      ${runsNode.value && html`<${RoomWebhooks} room=${room} isPrivate=${Boolean(privateRoom)} canAdd=${addsWebhooks} />`}
      <${RoomActions} ...${context} conversation=${conversation} onClose=${onClose} />
    </div>
  <//>`;
}

/** @param {RoomContext & {info: PrivateRoomInfo, ownRank?: RoomMemberInfo["rank"]}} props */
function PrivateMembers({ room, change, info, ownRank }) {
  const isFounder = ownRank === "founder";
  const isRoomAdmin = isFounder || ownRank === "admin";

  /** @param {RoomMemberInfo} member */
  function row(member) {
    const outranks = isFounder
      ? member.rank !== "founder"
      : isRoomAdmin && member.rank === "member";
    const tags = [RANK_LABELS[member.rank], !member.joined && "Invited"];
    const kick = () => change(() => removeFromRoom(room, member.id));
    const actions = html`
      ${isFounder && adminItem({ room, change }, member.id, member.rank === "admin")}
      <${MenuItem} icon="remove" isDanger onSelect=${kick}>Remove from room<//>
    `;
    const person = people.get(member.id) ?? member;
    const isInviterRemoved = info.invited_by_removed.some(({ id }) => id === member.id);
    const note = html`${member.host && hostNote(safeName(member.host))}
      ${isInviterRemoved && html`<small>Invited from a device that has been removed</small>`}`;
    return html`<${MemberRow}
      key=${member.id}
      person=${person}
      note=${note}
      tags=${tags}
      actions=${outranks && actions}
    />`;
  }

  /**
   * @param {(user: string) => Promise<unknown>} send
   * @param {string} verb
   */
  const undone = (send, verb) => (/** @type {RoomMemberInfo} */ member) => {
    const repeat = () => change(() => send(member.id));
    return html`<li key="${verb} ${member.id}">
      <span class="grow">
        <bdi>${safeName(member.nick)}</bdi>
        <small>Was ${verb} by someone who no longer had permission</small>
      </span>
      ${isRoomAdmin && html`<${Button} onClick=${repeat}>Repeat<//>`}
    </li>`;
  };

  const voided = [
    ...info.voided_invites.map(undone((user) => request("invite_to", { room, user }), "invited")),
    ...info.voided_removals.map(undone((user) => removeFromRoom(room, user), "removed")),
  ];
  return html`
    <${Note} icon="lock">
      Only members can read this room, along with anyone who manages a computer or server that a
      member uses.
    <//>
    ${isRoomAdmin && html`<${AddPeople} room=${room} change=${change} members=${info.members} isPrivate />`}
    <h3>${formatCount(info.members.length, "member")}</h3>
    <ul class="item-list room-member-list">${info.members.map(row)}</ul>
    ${voided.length > 0 && html`<h3>Undone changes</h3><ul class="item-list undone">${voided}</ul>`}
  `;
}

/** @param {RoomContext & {members: {id: string}[], isPrivate?: boolean}} props */
function AddPeople({ room, change, members, isPrivate }) {
  const [query, setQuery] = useState("");
  const [sharesHistory, setSharesHistory] = useState(false);
  // Only a private room waits for the person to accept.
  const verb = isPrivate ? "Invite" : "Add";
  const memberIds = new Set(members.map(({ id }) => id));
  const candidates = people
    .values()
    .filter(({ id, is_removed, is_self }) => !memberIds.has(id) && !is_removed && !is_self)
    .filter(({ kind }) => kind !== "bot" || query !== "")
    .filter(({ nick, name }) => `${nick} ${name}`.toLowerCase().includes(query.toLowerCase()));

  /** @param {string} user */
  const invite = (user) =>
    change(async () => {
      await request("invite_to", { room, user, history: sharesHistory });
      setQuery("");
    });

  // Enter needs an exact nick. A partial match could be a look-alike that someone chose on purpose.
  /** @param {Event} event */
  function inviteTyped(event) {
    event.preventDefault();
    if (query.trim()) invite(query.trim());
  }

  const row = (/** @type {PersonInfo} */ person) => html`<li key=${person.id}>
    <${Avatar} person=${person} presence=${presenceOf(person)} size=${28} />
    <span class="grow">
      <${PersonName} person=${person} />
      ${isPrivate && (person.host || person.kind !== "owner") && hostNote(hostName(person))}
    </span>
    <${Button} aria-label="${verb} ${safeName(person.nick)}" onClick=${() => invite(person.id)}>${verb}<//>
  </li>`;
  const historyChoice = html`<${Checkbox} checked=${sharesHistory} onChange=${() => setSharesHistory(!sharesHistory)}>Let them read earlier messages<//>`;
  return html`<form class="add-people" onSubmit=${inviteTyped}>
    <${TextField} label="Add people" placeholder="Search by name" value=${query} onValue=${setQuery} />
    ${isPrivate && historyChoice}
    <ul class="item-list">${candidates.slice(0, MAX_SUGGESTIONS).map(row)}</ul>
  </form>`;
}

/** @param {RoomContext & {canAdd: boolean}} props */
function PublicMembers({ room, change, canAdd }) {
  const members = roomMembers.value
    .flatMap(({ person }) => people.get(person) ?? [])
    .sort((a, b) => +b.reachable - +a.reachable || (a.nick < b.nick ? -1 : 1));
  const row = (/** @type {PersonInfo} */ person) => html`<${MemberRow}
    key=${person.id}
    person=${person}
    tags=${[(person.role === "owner" || person.role === "admin") && "Admin"]}
  />`;
  return html`
    <${Note} icon="hash">Everyone can find, read and join this room.<//>
    ${canAdd && html`<${AddPeople} room=${room} change=${change} members=${members} />`}
    <h3>${formatCount(members.length, "member")}</h3>
    <ul class="item-list room-member-list">${members.slice(0, MAX_MEMBER_ROWS).map(row)}</ul>
    ${members.length > MAX_MEMBER_ROWS && html`<p class="small dim">and ${members.length - MAX_MEMBER_ROWS} more</p>`}
  `;
}

/** @param {string} host The person or the server that hosts a member. */
function hostNote(host) {
  return html`<small>Connects through <bdi>${host}</bdi></small>`;
}

/** @param {{person: PersonInfo | RoomMemberInfo, note?: unknown, tags: unknown[], actions: unknown}} props */
function MemberRow({ person, note, tags, actions }) {
  const presence = "online" in person ? presenceOf(person) : undefined;
  return html`<li>
    <${Avatar} person=${person} presence=${presence} size=${28} />
    <span class="grow"><${PersonName} person=${person} />${note}</span>
    ${"kind" in person && person.kind === "bot" && html`<span class="tag">Bot</span>`}
    ${tags.map((tag) => tag && html`<span class="tag">${tag}</span>`)}
    ${actions && html`<${Menu} label="Options for ${safeName(person.nick)}">${actions}<//>`}
  </li>`;
}

/**
 * @param {RoomContext} context
 * @param {string} personId
 * @param {boolean} isRoomAdmin
 */
function adminItem({ room, change }, personId, isRoomAdmin) {
  const toggle = () => setRoomAdmin(room, personId, !isRoomAdmin);
  return html`<${MenuItem} icon="shield" onSelect=${() => change(toggle)}>
    ${isRoomAdmin ? "Dismiss as room admin" : "Make room admin"}
  <//>`;
}

/** @param {RoomContext & {topic: string, canChange: boolean}} props */
function TopicForm({ room, change, topic, canChange }) {
  const [draft, setDraft] = useState(/** @type {string | null} */ (null));

  /** @param {Event} event */
  function save(event) {
    event.preventDefault();
    if (draft === null) return;
    change(async () => {
      await write("topic", { room, text: draft.trim() });
      setDraft(null);
    });
  }

  const hint = canChange ? undefined : "Only those who can post here can change the topic.";
  return html`<form class="inline-form" onSubmit=${save}>
    <${TextField} class="grow" label="Topic" hint=${hint} readOnly=${!canChange} value=${draft ?? topic} onValue=${setDraft} />
    ${canChange && html`<${Button} type="submit">Save<//>`}
  </form>`;
}

/** @param {RoomContext & {isRestricted: boolean}} props */
function RestrictSwitch({ room, change, isRestricted }) {
  const toggle = () => change(() => write("restrict", { room, restricted: !isRestricted }));
  return html`<${Checkbox} checked=${isRestricted} onChange=${toggle}>Only admins can post<//>`;
}

/** @param {RoomContext & {conversation: ConversationInfo, onClose: () => void}} props */
function RoomActions({ room, change, conversation, onClose }) {
  const isMember = privateRooms.get(room)?.state === "joined";

  async function archive() {
    const { archive_warning: warning } = await request("room", { room });
    const isConfirmed = await confirmAction({
      title: "Archive this room?",
      body: html`<div class="stack">
        <p>It leaves everyone’s list and accepts no new messages. Nothing is deleted.</p>
        ${warning && html`<${Note} icon="warning" isWarning>${safeName(warning)}<//>`}
      </div>`,
      action: "Archive",
    });
    if (!isConfirmed) return;
    await write("archive", { room });
    onClose();
  }

  async function leave() {
    const question = {
      title: "Leave this room?",
      body: privateRooms.get(room)?.needs_you
        ? FOUNDER_WARNING
        : "You’ll need a new invite to rejoin.",
      action: "Leave",
    };
    if (isMember && !(await confirmAction(question))) return;
    await (isMember ? leaveRoom(room) : request("part", { room }));
    onClose();
  }

  return html`<div class="row wrap room-actions">
    ${(conversation.kind !== "public" || conversation.is_open) && html`<${Button} icon="leave" onClick=${() => change(leave)}>Leave room<//>`}
    ${canArchive(conversation) && !conversation.is_archived && html`<${Button} onClick=${() => change(archive)}>Archive room<//>`}
  </div>`;
}
