/**
 * The middle of the page: a room, and what was said in it.
 */

import { Composer } from "./composer.js";
import { newsText } from "./members.js";
import { Pure, button, written } from "./parts.js";
import { Component, html } from "./preact.js";
import { Lock, Standing } from "./private.js";
import { isPrivate } from "./state.js";
import { clock, colour, count, day, nameOf, plain } from "./words.js";

const EMOJI = ["👍", "❤️", "😂", "🎉", "👀", "✅"];

const MOST_CHARACTERS = 3000;
const MOST_ROWS = 20;
/** Of a text that is shown at once; a button brings the rest. */

const NEAR = 600;
/** Pixels from an end of what is held at which more is fetched. */

const AT_END = 30;
/** Pixels from the end of a room at which the view follows what comes. */

export function RoomView({ app, room }) {
  const { name, topic, readers } = room;
  const isIt = (one) => one.name === name;
  const person = isPrivate(name) && (app.chat.people.find(isIt) ?? {});
  const muted = person?.user ? `@${person.nick.toLowerCase()}` : name;
  const isMuted = app.chat.muted.has(muted);
  const about = person ? `Direct message · ${whereabouts(person)}` : topic;
  return html`
    <main class="chat" aria-label=${`Chat in ${nameOf(name)}`}>
      <div class="head">
        <h1><bdi>${nameOf(person?.nick ?? name)}</bdi></h1>
        <p class="about" dir="auto">${written(about)}</p>
        ${readers && html`<${Lock} ...${{ app, readers }} />`}
        ${!person && button("Topic", () => app.speaker.begin(`/topic ${topic}`), "")}
        ${room.joined && !readers && name !== "#lobby" && button("Leave", () => app.leave(name), "")}
        <button aria-pressed=${isMuted} onClick=${() => app.mute(muted, !isMuted)}>
          ${isMuted ? "Muted" : "Mute"}
        </button>
      </div>
      ${readers && html`<${Standing} ...${{ app, readers }} />`}
      <${Log} key=${name} app=${app} room=${room} />
      <${Composer} key=${`box ${name}`} app=${app} to=${person?.nick ?? name} />
    </main>
  `;
}

function whereabouts({ user }) {
  if (!user) return "Offline, will receive messages later";
  if (!user.reachable) return "Unreachable, will receive messages later";
  return user.away === null ? `Online on ${nameOf(user.node)}` : `Away: ${user.away}`;
}

/**
 * The lines. The view follows what comes while it is at the end; else what the user reads
 * stays where it is, whatever is put in above or below.
 */
class Log extends Component {
  componentDidMount() {
    this.settle(this.props.room.place);
    this.observer = new ResizeObserver(() => this.settle(this.props.room.place));
    this.observer.observe(this.box);
  }

  componentWillUnmount() {
    this.observer.disconnect();
  }

  /** The user may have scrolled since the last event told of it. */
  getSnapshotBeforeUpdate() {
    this.look();
    return this.props.room.place;
  }

  componentDidUpdate(_, __, place) {
    const { history } = this.props.app;
    const goal = history.goal && this.row(history.goal);
    if (goal) place = { key: history.goal, offset: this.box.clientHeight / 3 };
    else if (history.isLeaping) place = null;
    history.isLeaping = false;
    this.settle(place);
    if (!goal) return;
    history.goal = null;
    goal.classList.add("found");
    setTimeout(() => goal.classList.remove("found"), 2000);
  }

  row = (key) => this.list.querySelector(`[data-key="${key}"]`);

  /** Scroll to *place*, or to the end. */
  settle(place) {
    const row = place && this.row(place.key);
    this.box.scrollTop = row ? row.offsetTop - place.offset : this.box.scrollHeight;
    this.look();
  }

  /** Where is the user: at the end, or which row is the first to be seen, and where? */
  look() {
    const { app, room } = this.props;
    const { scrollTop, scrollHeight, clientHeight } = this.box;
    if (!clientHeight) return; // on a phone, behind another view
    const below = scrollHeight - scrollTop - clientHeight;
    // days and the "new" line move when older lines are put in: they can't be held on to
    const isSeen = (row) =>
      row.offsetTop + row.offsetHeight > scrollTop && !row.matches(".day, .new");
    const isAbove = below > AT_END || !room.atEnd;
    const row = isAbove && [...this.list.children].find(isSeen);
    const place = row && { key: row.dataset.key, offset: row.offsetTop - scrollTop };
    if (!place !== !room.place) app.draw(); // the button comes, or goes
    room.place = place || null;
    if (!place) app.seeEnd(room);
    if (!this.list.children.length) return; // the first page is about to be drawn
    if (scrollTop < NEAR) app.history.fetch(room, "older");
    if (below < NEAR) app.history.fetch(room, "newer");
  }

  /** Up and down go from line to line, once one of them has the focus. */
  move(event) {
    const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
    const buttons = [...this.list.querySelectorAll("button.more")];
    const at = buttons.indexOf(event.target);
    if (!step || at < 0) return;
    event.preventDefault();
    buttons[at + step]?.focus();
  }

  render({ app, room }) {
    const rows = app.chat.rows(room, app.cluster.news);
    const last = rows.findLast((row) => row.kind === "line");
    const isEmpty = room.atStart && !rows.length;
    return html`
      <div
        class="log"
        role="log"
        aria-label=${`Messages in ${nameOf(room.name)}`}
        aria-relevant="additions"
        aria-live=${app.history.isPast ? "off" : "polite"}
        tabindex="-1"
        ref=${(box) => (this.box = box)}
        onScroll=${() => this.look()}
        onKeyDown=${(event) => this.move(event)}
      >
        ${isEmpty && html`<p class="empty">No messages yet.</p>`}
        <ol ref=${(list) => (this.list = list)}>
          ${rows.map((row) => this.draw(row, row === last))}
        </ol>
      </div>
      ${room.place && html`<${Below} app=${app} room=${room} />`}
    `;
  }

  draw({ kind, key, time, line, one, news, late, isSame }, isLast) {
    const { app } = this.props;
    if (kind === "day" || kind === "new") {
      const text = kind === "day" ? day(time, Date.now()) : "New";
      return html`<li key=${key} data-key=${key} class=${kind}>${text}</li>`;
    }
    if (kind === "written") return html`<${Written} key=${key} one=${one} />`;
    if (kind === "news") return html`<${News} key=${key} ...${{ app, news, late }} />`;
    const isMine = app.chat.isMine(line);
    const isChosen = app.chosen?.id === line.id;
    const receipt = isMine || isChosen ? app.chat.receiptOf(line) : null;
    const how = { isSame, isMine, isChosen, isLast, isOpen: app.menu === line.id };
    return html`<${Line} key=${key} id=${key} ...${{ app, line, receipt, ...how }} />`;
  }
}

const Below = ({ app, room }) =>
  button(
    `${room.below ? `${room.below} new` : "Jump to latest"} ↓`,
    () => app.history.toEnd(room),
    "below",
  );

/** What stands before changes of a room's rules. */
const RULES = { mode: "set mode ", invite: "invited ", kick: "removed " };

/** By what such lines know users, behind their nicks. */
const USER_IDS = /=[0-9a-f]{64}\/\S*/gu;

/** One line that somebody said. */
class Line extends Pure {
  render({ app, id, line, receipt, isSame, isMine, isChosen, isLast, isOpen }) {
    const { kind, late, redacted, reactions, edited, fork, gap } = line;
    const nick = nameOf(line.display_nick ?? line.nick);
    const call = app.chat.namesMe(line) ? " call" : "";
    const notes = [
      edited && "edited",
      late && `arrived at ${clock(line.arrived)}`,
      fork && "from a forked feed",
      gap && "an earlier message is missing",
    ].filter(Boolean);
    const more = html`<button
      class="more"
      tabindex=${isLast ? 0 : -1}
      aria-expanded=${isOpen}
      aria-label=${`Message actions: ${nick}, ${clock(line.time)}`}
      onClick=${() => app.set({ menu: isOpen ? null : line.id })}
    >⋯</button>`;
    return html`
      <li data-key=${id} class=${`line ${redacted ? "gone" : kind}${call}`}>
        <time datetime=${line.time} aria-hidden=${isSame}>${clock(line.time)}</time>
        <bdi class=${`nick ${isMine ? "me" : colour(line.nick)}`} title=${nick}
        >${nick}</bdi>
        <div class="said">
          <p dir="auto">${this.text(line, nick)}</p>
          ${notes.map((note) => html`<small>${note}</small>`)}
          ${reactions && html`<${Reactions} ...${{ app, line, reactions }} />`}
          ${isOpen && html`<${Menu} ...${{ app, line, isMine, nick }} />`}
        </div>
        ${receipt && html`<${Receipt} ...${{ app, line, receipt, isChosen }} />`}
        ${kind !== "topic" && !RULES[kind] && !redacted && more}
      </li>
    `;
  }

  text({ kind, redacted, text: said, edited }, nick) {
    if (redacted) return "This message was deleted.";
    const text = edited ?? said;
    if (RULES[kind]) return [RULES[kind], written(said.replace(USER_IDS, ""))];
    if (kind === "topic")
      return text ? ["set the topic: ", written(text)] : "cleared the topic";
    const rows = text.slice(0, MOST_CHARACTERS).split("\n", MOST_ROWS + 1);
    const shown = this.state.isWhole ? text : rows.slice(0, MOST_ROWS).join("\n");
    const more = text.length - shown.length;
    const whole = () => this.setState({ isWhole: true });
    return [
      kind === "emote" && `${nick} `,
      written(shown),
      more > 0 && button(`… ${count(more, "more character")}`, whole),
    ];
  }
}

/** How far an own line got. */
function Receipt({ app, line, receipt: { have, of, members }, isChosen }) {
  const isAll = have.length >= of;
  const noun = members > of ? "sampled member" : "member";
  const words = `Delivered to ${have.length} of ${count(of, noun)}`;
  const sign = isAll ? (members > 1 ? "✓" : "local only") : `${have.length}/${of}`;
  return html`<button
    class=${`got ${isAll ? "all" : ""}`}
    tabindex="-1"
    aria-pressed=${isChosen}
    aria-label=${words}
    title=${words}
    onClick=${() => app.choose(isChosen ? null : line)}
  >${sign}</button>`;
}

function Reactions({ app, line, reactions }) {
  const chip = ([emoji, nicks]) => {
    const isMine = nicks.includes(app.chat.me.nick);
    const who = nicks.map(nameOf).join(", ");
    return html`<button
      aria-pressed=${isMine}
      aria-label=${`${plain(emoji)}: ${who}`}
      title=${who}
      onClick=${() => app.speaker.react(line, emoji, isMine)}
    >${plain(emoji)} ${nicks.length}</button>`;
  };
  return html`<div class="reactions">${Object.entries(reactions).map(chip)}</div>`;
}

const focusFirst = (menu) => menu?.firstElementChild.focus();

/** What can be done with a line; it opens below the text. */
function Menu({ app, line, isMine, nick }) {
  const { speaker } = app;
  const act = (text, then, label) => {
    const clicked = ({ target }) => {
      target.closest("li").querySelector(".more").focus();
      app.set({ menu: null });
      then();
    };
    return html`<button aria-label=${label} onClick=${clicked}>${text}</button>`;
  };
  const react = (emoji) =>
    act(emoji, () => speaker.react(line, emoji), `React with ${emoji}`);
  return html`
    <div class="menu" role="group" aria-label="Message actions" ref=${focusFirst}>
      ${EMOJI.map(react)}
      ${isMine && act("Edit", () => speaker.edit(line))}
      ${isMine && act("Delete", () => speaker.refer("redact", line))}
      ${!isMine && act(`Message ${nick}`, () => app.go(`@${line.display_nick ?? line.nick}`))}
      ${act("Message info", () => app.choose(line))}
    </div>
  `;
}

/** An own line that is not on disk yet. */
function Written({ one }) {
  return html`
    <li data-key=${one.token} class="line written">
      <time>${clock(one.time)}</time>
      <bdi class="nick me">${nameOf(one.nick)}</bdi>
      <div class="said"><p dir="auto">${plain(one.text)}</p></div>
      <span class="got" aria-label="Sending">…</span>
    </li>
  `;
}

/** What happened in the cluster, where it happened; and what came late because of it. */
function News({ app, news, late }) {
  const isBad = news.what === "lost" || news.what === "ended";
  const show = () => app.history.show(late[0]);
  return html`
    <li data-key=${news.time} class=${`news ${isBad ? "bad" : "good"}`}>
      <time>${clock(news.time)}</time>
      <p>
        ${newsText(news)}${" "}
        ${late.length > 0 && button(`${count(late.length, "message")} arrived late`, show)}
      </p>
    </li>
  `;
}
