/**
 * Private rooms: creation, invitations and membership.
 *
 * `room.readers` is the room's latest `private_rooms` item (docs/reference/api.md).
 */

import { Dialog, RequestDialog, button } from "./parts.js";
import { html } from "./preact.js";
import { count, nameOf } from "./words.js";

const LOCK = "Only members, and the people who run their nodes, can read this room.";

const displayName = ({ nick }) => nameOf(nick);

/** The lock button in the room header. */
export function Lock({ app, readers: { members, voided_invites, voided_removals } }) {
  if (!members.length) return null;
  const undone = voided_invites.length + voided_removals.length;
  return html`<button class="lock" title=${LOCK} onClick=${() => app.set({ dialog: "readers" })}>
    🔒 ${count(members.length, "member")}${undone > 0 && `, ${count(undone, "change")} undone`}
  </button>`;
}

/** A banner for a user who is invited to the room or is no longer a member. */
export function MembershipBanner({ app, readers: { room, state, invited_by } }) {
  if (state === "joined") return null;
  if (state !== "invited")
    return html`<p class="standing" role="status">
      You ${state === "left" ? "left" : "were removed from"} this room and won't receive new messages.
    </p>`;
  return html`<p class="standing" role="status">
    <span><bdi>${invited_by ? displayName(invited_by) : "Someone"}</bdi> has invited you to this private room.</span>
    ${button("Join", () => app.request("join", { room }), "send")}
    ${button("Decline", () => app.request("leave_room", { room }), "act")}
  </p>`;
}

export class NewPrivateRoom extends RequestDialog {
  async create(event) {
    event.preventDefault();
    const room = event.target.elements.room.value.trim();
    this.props.app.privateRoomCreated(await this.request("create_room", { room, private: true }));
  }

  render({ app }) {
    return html`
      <${Dialog} app=${app} name="private" label="New private room">
        <form method="dialog"><button>Close</button></form>
        <h2>🔒 New private room</h2>
        <p>${LOCK} Others can see which nodes are members and when they send messages.</p>
        ${this.errorNotice}
        <form onSubmit=${(event) => this.create(event)}>
          <input name="room" required autofocus autocomplete="off" aria-label="Room name" placeholder="family" />
          <button class="send">Create</button>
        </form>
      <//>
    `;
  }
}

/** The dialog that lists and manages a private room's members. */
export class Readers extends RequestDialog {
  async invite(event, room) {
    event.preventDefault();
    const { who, past } = event.target.elements;
    const fields = { room, user: who.value.trim(), history: past.checked };
    if (await this.request("invite_to", fields)) who.value = "";
  }

  async recreate(event, room) {
    event.preventDefault();
    const invitees = new FormData(event.target).getAll("along");
    this.props.app.privateRoomCreated(await this.request("recreate_room", { room, members: invitees }));
  }

  async leave(room) {
    if (await this.request("leave_room", { room })) this.props.app.set({ dialog: null });
  }

  member(room, me, member) {
    const { id: who, rank, joined } = member;
    const isBelow = me?.rank === "founder" ? member !== me : me?.rank === "operator" && rank === "member";
    const [title, sign] = rank === "member" ? ["Make operator", "+"] : ["Revoke operator", "-"];
    const promote = () => this.request("mode", { room, text: `${sign}o ${who}` });
    return html`<li key=${who}>
      <bdi>${displayName(member)}</bdi>
      <small>${[rank !== "member" && rank, !joined && "invited"].filter(Boolean).join(", ")}</small>
      ${isBelow && me.rank === "founder" && button(title, promote)}
      ${isBelow && button("Remove", () => this.request("kick", { room, user: who }), "link remove")}
    </li>`;
  }

  render({ app }) {
    const { readers } = app.room;
    if (!readers) return null;
    const { room, members, voided_invites, voided_removals } = readers;
    const me = members.find(({ id }) => id === app.chat.me.person);
    const undone = (done, command) => (member) =>
      html`<li>
        <bdi>${displayName(member)}</bdi>
        <small>was ${done} by someone who no longer had permission</small>
        ${button("Redo", () => this.request(command, { room, user: member.id }))}
      </li>`;
    const inviteeCheckbox = (member) =>
      html`<label><input type="checkbox" name="along" value=${member.id} /> ${displayName(member)}</label>`;
    const others = [...app.chat.people.values()].filter(({ id, is_removed }) => !is_removed && !members.some((other) => other.id === id));
    return html`
      <${Dialog} app=${app} name="private" label="Room members">
        <form method="dialog"><button>Close</button></form>
        <h2>🔒 Members of <bdi>${nameOf(room)}</bdi></h2>
        <p>${LOCK}</p>
        <ul>${members.map((member) => this.member(room, me, member))}</ul>
        ${voided_invites.length + voided_removals.length > 0 && html`<h2>Undone changes</h2>`}
        <ul>
          ${voided_invites.map(undone("invited", "invite_to"))}
          ${voided_removals.map(undone("removed", "kick"))}
        </ul>
        ${this.errorNotice}
        <form onSubmit=${(event) => this.invite(event, room)}>
          <input name="who" required autofocus autocomplete="off" list="others" aria-label="Person to invite" placeholder="Nick" />
          <datalist id="others">${others.map(({ nick }) => html`<option value=${nick} />`)}</datalist>
          <button class="send">Invite</button>
          <label><input type="checkbox" name="past" /> Share message history</label>
        </form>
        <details>
          <summary>Leave or recreate this room</summary>
          <p>You'll need a new invite to rejoin. You can also create a new room and invite these members:</p>
          <form onSubmit=${(event) => this.recreate(event, room)}>
            ${members.filter((member) => member !== me).map(inviteeCheckbox)}
            <button class="act">Leave and create new room</button>
            ${button("Leave room", () => this.leave(room), "act")}
          </form>
        </details>
      <//>
    `;
  }
}
