/**
 * The sidebar of rooms and people, and the search dialog (Ctrl K) for rooms, people and
 * messages.
 */

import { Dialog, button } from "./parts.js";
import { Component, html } from "./preact.js";
import { renderExcerpt } from "./spans.js";
import { clock, color, count, day, nameOf } from "./words.js";

const MAX_LISTED = 60;
const MAX_NAME_MATCHES = 8;

/** The list of rooms and people, with unread counts. */
export function Sidebar({ app }) {
  const { rooms, otherRooms, people } = app.chat.sections;
  const entry = (room, text, note) => {
    const isWaiting = room.is_listed && !room.is_muted && note !== "invited" && !app.isReadingEndOf(room);
    const waiting = isWaiting && (room.is_joined ? room.unread : room.mentions);
    const badge = waiting && html`<b class=${room.mentions ? "hot" : ""}>${waiting}</b>`;
    const isActive = room.kind === "direct" || (room.is_listed && room.is_joined);
    return html`<li key=${room.id}>
      <button
        aria-current=${app.room === room ? "page" : null}
        class=${isActive && !note ? "" : "off"}
        onClick=${() => app.go(room)}
      >
        <bdi>${nameOf(text)}${room.kind === "private" && " 🔒"}</bdi>
        ${badge || html`<small>${room.is_muted ? "muted" : note}</small>`}
      </button>
    </li>`;
  };
  const find = (text) => button(text, () => app.set({ dialog: "finder" }));
  const list = (title, entries, draw) =>
    entries.length > 0 &&
    html`<h2>${title}</h2>
      <ul>
        ${entries.slice(0, MAX_LISTED).map(draw)}
      </ul>
      ${entries.length > MAX_LISTED && find(`${entries.length - MAX_LISTED} more`)}`;
  const standing = ({ readers }) => (readers?.state === "joined" ? "" : readers?.state);
  const roomEntry = (room) => entry(room, room.name, standing(room));
  const person = (room) => {
    const other = app.chat.people.get(room.person);
    return entry(room, other?.nick ?? room.name, state(other));
  };
  return html`
    <nav class="rooms" aria-label="Rooms and people">
      ${list("Rooms", rooms, roomEntry)}
      ${list("Other rooms", otherRooms, roomEntry)}
      ${list("People", people, person)}
      ${find("Find or create a room")}
      ${button("New private room", () => app.set({ dialog: "private" }), "link private")}
    </nav>
  `;
}

function state(person) {
  if (person?.has_changed_key) return "new key";
  if (!person?.online) return "offline";
  if (!person.reachable) return "unreachable";
  if (person.away !== null) return "away";
  return person.kind === "guest" ? "guest" : "";
}

/**
 * The search dialog. Matches names and message text; the arrow keys and Enter select a
 * result.
 */
export class Finder extends Component {
  constructor() {
    super();
    this.state = { words: "", messages: [], at: 0 };
  }

  componentDidMount() {
    const { app } = this.props;
    if (app.searchQuery) this.typed((this.base.querySelector("input").value = app.searchQuery));
    app.searchQuery = "";
  }

  typed(words) {
    const isSearching = words.trim().length > 1;
    this.setState({ words, at: 0, messages: [], isSearching });
    clearTimeout(this.timer);
    if (!isSearching) return;
    const search = async () => {
      // A half-typed filter such as "from:an" is an error, which is shown in the dialog.
      let errorText = null;
      const request = this.props.app.connection.request("search", { words, limit: 40 });
      const messages = await request.catch(({ message }) => ((errorText = message), []));
      if (this.state.words === words)
        this.setState({ messages: messages.reverse(), isSearching: false, errorText });
    };
    this.timer = setTimeout(search, 150);
  }

  /** The search results, as `{key, show, open}` records. */
  get choices() {
    const { app } = this.props;
    const part = this.state.words.trim().toLowerCase();
    const known = Object.values(app.chat.sections).flat();
    const fullName = (room) => app.chat.people.get(room.person)?.name ?? "";
    const choice = (room) => ({
      key: room.id,
      show: html`<b>${nameOf(room.name)}</b> ${nameOf(fullName(room))}`,
      open: () => app.go(room),
    });
    const found = this.state.messages.map((message) => ({
      key: message.id,
      show: html`
        <small>
          ${`${nameOf(message.room)}, ${day(message.time, Date.now())}, ${clock(message.time)} `}
        </small>
        <b class=${color(message.sender)}>${nameOf(message.nick)}</b>${" "}
        ${renderExcerpt(message.spans)}
      `,
      open: () => app.history.show(message),
    }));
    const matches = (room) => `${room.name} ${fullName(room)}`.toLowerCase().includes(part);
    const rooms = known.filter(matches).slice(0, MAX_NAME_MATCHES).map(choice);
    const name = /^[#&]/.test(part) ? part : `#${part}`;
    const isPrivate = name.startsWith("&");
    const isNew = /^[#&][^\s,#@:]+$/u.test(name) && !known.some((room) => room.name === name);
    const create = {
      key: "create",
      show: html`<b>${nameOf(name)}</b> ${isPrivate ? "Create private room" : "Create room"}`,
      open: () => (isPrivate ? app.createPrivateRoom(name) : app.join(name)),
    };
    const createChoices = isNew ? [create] : [];
    if (/^[#&]/.test(part)) return [...rooms, ...createChoices, ...found];
    // Pressing Enter before the results arrive must not create a room.
    return this.state.isSearching ? rooms : [...rooms, ...found, ...createChoices];
  }

  pressed(event, choices) {
    const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
    const { at } = this.state;
    if (step)
      this.setState({ at: Math.max(0, Math.min(choices.length - 1, at + step)) });
    else if (event.key === "Enter") this.choose(choices[at]);
    else if (event.key === "Escape") this.props.app.set({ dialog: null }); // It would only clear the field.
    else return;
    event.preventDefault();
    event.stopPropagation();
  }

  choose(choice) {
    if (!choice) return;
    this.props.app.set({ dialog: null });
    choice.open();
  }

  componentDidUpdate() {
    this.list
      .querySelector("[aria-selected=true]")
      ?.scrollIntoView({ block: "nearest" });
  }

  render({ app }) {
    const { choices } = this;
    const { at, messages, words, isSearching, errorText } = this.state;
    const hasSearched = words.trim().length > 1 && !isSearching;
    const option = ({ key, show }, index) =>
      html`<li
        key=${key}
        id=${`choice${index}`}
        role="option"
        aria-selected=${index === at}
        onClick=${() => this.choose(choices[index])}
      >
        ${show}
      </li>`;
    return html`
      <${Dialog} app=${app} name="finder" label="Search">
        <input
          type="search"
          role="combobox"
          aria-expanded="true"
          aria-controls="choices"
          aria-activedescendant=${`choice${at}`}
          aria-label="Search messages, rooms and people"
          placeholder="Search messages, rooms and people"
          onInput=${(event) => this.typed(event.target.value)}
          onKeyDown=${(event) => this.pressed(event, choices)}
        />
        <ul
          ref=${(list) => (this.list = list)}
          id="choices"
          role="listbox"
          aria-label="Search results"
        >
          ${choices.map(option)}
        </ul>
        <p role="status">${hasSearched ? (errorText ?? `${count(messages.length, "message")} found`) : "Narrow a search with from:nick or in:#room"}</p>
      <//>
    `;
  }
}
