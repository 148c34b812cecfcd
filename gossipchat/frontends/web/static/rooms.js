/**
 * The left side, rooms and people; and the finder (Ctrl K), which leads to a room, a
 * person, or a line that was said.
 */

import { COMMANDS } from "./commands.js";
import { Dialog, button } from "./parts.js";
import { Component, html } from "./preact.js";
import { isPrivate, isSealed, place } from "./state.js";
import { clock, colour, count, day, nameOf, plain } from "./words.js";

const MOST_LISTED = 60;
const MOST_FOUND = 8;

/** Rooms and people, with what waits there. */
export function Sidebar({ app }) {
  const { listed, joined, people } = app.chat;
  const entry = (name, room, text, note) => {
    const isMuted = app.chat.muted.has(name);
    const waiting = !isMuted && note !== "invited" && (room?.joined ? room.unread : room?.hot);
    const news = waiting && html`<b class=${room.hot ? "hot" : ""}>${waiting}</b>`;
    return html`<li key=${name}>
      <button
        aria-current=${app.room === name ? "page" : null}
        class=${(room?.joined || isPrivate(name)) && !note ? "" : "off"}
        onClick=${() => app.go(name)}
      >
        <bdi>${nameOf(text)}${room?.readers && " 🔒"}</bdi>
        ${news || html`<small>${isMuted ? "muted" : note}</small>`}
      </button>
    </li>`;
  };
  const find = (text) => button(text, () => app.set({ dialog: "finder" }));
  const list = (title, entries, draw) =>
    entries.length > 0 &&
    html`<h2>${title}</h2>
      <ul>
        ${entries.slice(0, MOST_LISTED).map(draw)}
      </ul>
      ${entries.length > MOST_LISTED && find(`${entries.length - MOST_LISTED} more`)}`;
  const standing = ({ readers }) => (readers?.state === "joined" ? "" : readers?.state);
  const one = (room) => entry(room.name, room, room.name, standing(room));
  const person = ({ name, room, nick, user }) => entry(name, room, nick, state(user));
  return html`
    <nav class="rooms" aria-label="Rooms and people">
      ${list("Rooms", joined, one)}
      ${list("Other rooms", listed.filter((room) => !room.joined), one)}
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

/** Type a part of a name, or words that were said; up, down and Enter choose. */
export class Finder extends Component {
  constructor() {
    super();
    this.state = { words: "", lines: [], at: 0 };
  }

  componentDidMount() {
    const { app } = this.props;
    if (app.sought) this.typed((this.base.querySelector("input").value = app.sought));
    app.sought = "";
  }

  typed(words) {
    const isSearching = words.trim().length > 1;
    this.setState({ words, at: 0, lines: [], isSearching });
    clearTimeout(this.timer);
    if (!isSearching) return;
    const look = async () => {
      const fields = { words, limit: 40, display: true };
      const lines = await this.props.app.ask("search", fields, []);
      if (this.state.words === words)
        this.setState({ lines: lines.reverse(), isSearching: false });
    };
    this.timer = setTimeout(look, 150);
  }

  /** What there is to choose from: `{key, show, open}`. */
  get choices() {
    const { app } = this.props;
    const part = this.state.words.trim().toLowerCase();
    const names = [...app.chat.listed, ...app.chat.people].map(({ name }) => name);
    const room = (name, note) => ({
      key: name,
      show: html`<b>${nameOf(name)}</b> ${note}`,
      open: () => app.go(name),
    });
    const found = this.state.lines.map((line) => ({
      key: line.id,
      show: html`
        <small>
          ${`${nameOf(line.room)}, ${day(line.time, Date.now())}, ${clock(line.time)} `}
        </small>
        <b class=${colour(line.nick)}>${nameOf(line.display_nick ?? line.nick)}</b>
        ${` ${plain(line.edited ?? line.text).slice(0, 200)}`}
      `,
      open: () => app.history.show(line),
    }));
    const known = names.filter((name) => name.includes(part)).slice(0, MOST_FOUND);
    const isName = /^#?[^\s,#@]+$/u.test(part) && !names.includes(place(part));
    const make = () => COMMANDS["/private"].run(app, part);
    const fresh = isSealed(part)
      ? { ...room(place(part), "Create private room"), open: make }
      : room(place(part), "Create room");
    const made = isName ? [fresh] : [];
    const rooms = known.map((name) => room(name));
    if (/^[#&]/.test(part)) return [...rooms, ...made, ...found];
    // who presses Enter before anything is found does not mean to make a room
    return this.state.isSearching ? rooms : [...rooms, ...found, ...made];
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
    const { at, lines, words, isSearching } = this.state;
    const hasLooked = words.trim().length > 1 && !isSearching;
    const option = ({ key, show }, place) =>
      html`<li
        key=${key}
        id=${`choice${place}`}
        role="option"
        aria-selected=${place === at}
        onClick=${() => this.choose(choices[place])}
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
        <p role="status">${hasLooked && `${count(lines.length, "message")} found`}</p>
      <//>
    `;
  }
}
