/**
 * The sidebar of rooms and people, and the search dialog (Ctrl K) for rooms, people and
 * messages.
 */

import { COMMANDS } from "./commands.js";
import { Dialog, button } from "./parts.js";
import { Component, html } from "./preact.js";
import { isDirect, isPrivateRoom, conversationName } from "./state.js";
import { clock, color, count, day, nameOf, plain } from "./words.js";

const MAX_LISTED = 60;
const MAX_NAME_MATCHES = 8;

/** The list of rooms and people, with unread counts. */
export function Sidebar({ app }) {
  const { listed, joined, people } = app.chat;
  const entry = (name, room, text, note) => {
    const isMuted = app.chat.muted.has(name);
    const waiting = !isMuted && note !== "invited" && (room?.joined ? room.unread : room?.unreadMentions);
    const badge = waiting && html`<b class=${room.unreadMentions ? "hot" : ""}>${waiting}</b>`;
    return html`<li key=${name}>
      <button
        aria-current=${app.room === name ? "page" : null}
        class=${(room?.joined || isDirect(name)) && !note ? "" : "off"}
        onClick=${() => app.go(name)}
      >
        <bdi>${nameOf(text)}${room?.readers && " 🔒"}</bdi>
        ${badge || html`<small>${isMuted ? "muted" : note}</small>`}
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
  const roomEntry = (room) => entry(room.name, room, room.name, standing(room));
  const person = ({ name, room, nick, user }) => entry(name, room, nick, state(user));
  return html`
    <nav class="rooms" aria-label="Rooms and people">
      ${list("Rooms", joined, roomEntry)}
      ${list("Other rooms", listed.filter((room) => !room.joined), roomEntry)}
      ${list("People", people, person)}
      ${find("Find or create a room")}
      ${button("New private room", () => app.set({ dialog: "private" }), "link private")}
    </nav>
  `;
}

function state(user) {
  if (!user) return "offline";
  if (!user.reachable) return "unreachable";
  return user.away === null ? "" : "away";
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
      const fields = { words, limit: 40, display: true };
      const messages = await this.props.app.request("search", fields, []);
      if (this.state.words === words)
        this.setState({ messages: messages.reverse(), isSearching: false });
    };
    this.timer = setTimeout(search, 150);
  }

  /** The search results, as `{key, show, open}` records. */
  get choices() {
    const { app } = this.props;
    const part = this.state.words.trim().toLowerCase();
    const names = [...app.chat.listed, ...app.chat.people].map(({ name }) => name);
    const room = (name, note) => ({
      key: name,
      show: html`<b>${nameOf(name)}</b> ${note}`,
      open: () => app.go(name),
    });
    const found = this.state.messages.map((message) => ({
      key: message.id,
      show: html`
        <small>
          ${`${nameOf(message.room)}, ${day(message.time, Date.now())}, ${clock(message.time)} `}
        </small>
        <b class=${color(message.nick)}>${nameOf(message.display_nick ?? message.nick)}</b>
        ${` ${plain(message.edited ?? message.text).slice(0, 200)}`}
      `,
      open: () => app.history.show(message),
    }));
    const known = names.filter((name) => name.includes(part)).slice(0, MAX_NAME_MATCHES);
    const isName = /^#?[^\s,#@]+$/u.test(part) && !names.includes(conversationName(part));
    const create = () => COMMANDS["/private"].run(app, part);
    const fresh = isPrivateRoom(part)
      ? { ...room(conversationName(part), "Create private room"), open: create }
      : room(conversationName(part), "Create room");
    const createChoices = isName ? [fresh] : [];
    const rooms = known.map((name) => room(name));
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
    else return;
    event.preventDefault();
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
    const { at, messages, words, isSearching } = this.state;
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
        <p role="status">${hasSearched && `${count(messages.length, "message")} found`}</p>
      <//>
    `;
  }
}
