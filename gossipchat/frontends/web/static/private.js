/**
 * Private rooms: making one, being invited to one, and who can read it.
 *
 * `room.readers` is what `private_rooms` of docs/reference/api.md has told of it last.
 */

import { Dialog, button } from "./parts.js";
import { Component, html } from "./preact.js";
import { count, nameOf } from "./words.js";

const LOCK = "Only members, and the people who run their nodes, can read this room.";

const called = ({ nick, node }) =>
  nick === node ? nameOf(nick) : `${nameOf(nick)} on ${nameOf(node)}`;

/** In the head of a room. */
export function Lock({ app, readers: { members, voided_invites, voided_removals } }) {
  if (!members.length) return null;
  const undone = voided_invites.length + voided_removals.length;
  return html`<button class="lock" title=${LOCK} onClick=${() => app.set({ dialog: "readers" })}>
    🔒 ${count(members.length, "member")}${undone > 0 && `, ${count(undone, "change")} undone`}
  </button>`;
}

/** Below the head: the user is invited, or a member no more. */
export function Standing({ app, readers: { room, state, invited_by } }) {
  if (state === "joined") return null;
  if (state !== "invited")
    return html`<p class="standing" role="status">
      You ${state === "left" ? "left" : "were removed from"} this room and won't receive new messages.
    </p>`;
  return html`<p class="standing" role="status">
    <span><bdi>${called(invited_by)}</bdi> has invited you to this private room.</span>
    ${button("Join", () => app.ask("room", { room, join: true }), "send")}
    ${button("Decline", () => app.ask("room", { room, leave: true }), "act")}
  </p>`;
}

/** A dialog that asks the node, and shows why if that declines. */
class Asking extends Component {
  async ask(what, fields) {
    this.setState({ refused: null });
    const refused = ({ message }) => this.setState({ refused: message });
    return this.props.app.connection.ask(what, fields).catch(refused);
  }

  get refusal() {
    const { refused } = this.state;
    return refused && html`<p class="problem" role="alert">${refused}</p>`;
  }
}

export class NewPrivateRoom extends Asking {
  async make(event) {
    event.preventDefault();
    const room = event.target.elements.room.value.trim();
    this.props.app.founded(await this.ask("room", { room, private: true }));
  }

  render({ app }) {
    return html`
      <${Dialog} app=${app} name="private" label="New private room">
        <form method="dialog"><button>Close</button></form>
        <h2>🔒 New private room</h2>
        <p>${LOCK} Others can see which nodes are members and when they send messages.</p>
        ${this.refusal}
        <form onSubmit=${(event) => this.make(event)}>
          <input name="room" required autofocus autocomplete="off" aria-label="Room name" placeholder="family" />
          <button class="send">Create</button>
        </form>
      <//>
    `;
  }
}

/** Who can read the room, and all that changes it. */
export class Readers extends Asking {
  async invite(event, room) {
    event.preventDefault();
    const { who, past } = event.target.elements;
    const fields = { room, user: who.value.trim(), history: past.checked };
    if (await this.ask("invite_to", fields)) who.value = "";
  }

  async again(event, room) {
    event.preventDefault();
    const again = new FormData(event.target).getAll("along");
    this.props.app.founded(await this.ask("room", { room, recreate: again }));
  }

  async leave(room) {
    if (await this.ask("room", { room, leave: true })) this.props.app.set({ dialog: null });
  }

  member(room, me, one) {
    const { user: who, rank, joined } = one;
    const isBelow = me?.rank === "founder" ? one !== me : me?.rank === "operator" && rank === "member";
    const [title, sign] = rank === "member" ? ["Make operator", "+"] : ["Revoke operator", "-"];
    const promote = () => this.ask("mode", { room, text: `${sign}o ${who}` });
    return html`<li key=${who}>
      <bdi>${called(one)}</bdi>
      <small>${[rank !== "member" && rank, !joined && "invited"].filter(Boolean).join(", ")}</small>
      ${isBelow && me.rank === "founder" && button(title, promote)}
      ${isBelow && button("Remove", () => this.ask("kick", { room, user: who }), "link remove")}
    </li>`;
  }

  render({ app }) {
    const { readers } = app.chat.room(app.room);
    if (!readers) return null;
    const { room, members, voided_invites, voided_removals } = readers;
    const me = members.find(app.chat.isMe);
    const undone = (done, what) => (one) =>
      html`<li>
        <bdi>${called(one)}</bdi>
        <small>was ${done} by someone who no longer had permission</small>
        ${button("Redo", () => this.ask(what, { room, user: one.user }))}
      </li>`;
    const along = (one) =>
      html`<label><input type="checkbox" name="along" value=${one.user} /> ${called(one)}</label>`;
    const others = app.chat.people.filter(({ nick }) => !members.some((one) => one.nick === nick));
    return html`
      <${Dialog} app=${app} name="private" label="Room members">
        <form method="dialog"><button>Close</button></form>
        <h2>🔒 Members of <bdi>${nameOf(room)}</bdi></h2>
        <p>${LOCK}</p>
        <ul>${members.map((one) => this.member(room, me, one))}</ul>
        ${voided_invites.length + voided_removals.length > 0 && html`<h2>Undone changes</h2>`}
        <ul>
          ${voided_invites.map(undone("invited", "invite_to"))}
          ${voided_removals.map(undone("removed", "kick"))}
        </ul>
        ${this.refusal}
        <form onSubmit=${(event) => this.invite(event, room)}>
          <input name="who" required autofocus autocomplete="off" list="others" aria-label="Person to invite" placeholder="Nick" />
          <datalist id="others">${others.map(({ name }) => html`<option value=${name.slice(1)} />`)}</datalist>
          <button class="send">Invite</button>
          <label><input type="checkbox" name="past" /> Share message history</label>
        </form>
        <details>
          <summary>Leave or recreate this room</summary>
          <p>You'll need a new invite to rejoin. You can also create a new room and invite these members:</p>
          <form onSubmit=${(event) => this.again(event, room)}>
            ${members.filter((one) => one !== me).map(along)}
            <button class="act">Leave and create new room</button>
            ${button("Leave room", () => this.leave(room), "act")}
          </form>
        </details>
      <//>
    `;
  }
}
