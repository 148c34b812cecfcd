/**
 * The center pane: a conversation and its messages.
 */

import { Composer } from "./composer.js";
import { updateText } from "./members.js";
import { Pure, button, richText } from "./parts.js";
import { Component, html } from "./preact.js";
import { Lock, MembershipBanner } from "./private.js";
import { isDirect } from "./state.js";
import { clock, color, count, day, nameOf, plain } from "./words.js";

const EMOJI = ["👍", "❤️", "😂", "🎉", "👀", "✅"];

/** Longer messages are truncated, with a button to show the rest. */
const MAX_CHARACTERS = 3000;
const MAX_ROWS = 20;

/** Fetch more history within this distance of either end of the loaded messages. */
const PREFETCH_PX = 600;

/** Within this distance of the bottom, the view follows new messages. */
const AT_END_PX = 30;

export function RoomView({ app, room }) {
  const { name, topic, readers } = room;
  const matches = (candidate) => candidate.name === name;
  const person = isDirect(name) && (app.chat.people.find(matches) ?? {});
  const muted = person?.user ? `@${person.nick.toLowerCase()}` : name;
  const isMuted = app.chat.muted.has(muted);
  const about = person ? `Direct message · ${presenceText(person)}` : topic;
  return html`
    <main class="chat" aria-label=${`Chat in ${nameOf(name)}`}>
      <div class="head">
        <h1><bdi>${nameOf(person?.nick ?? name)}</bdi></h1>
        <p class="about" dir="auto">${richText(about)}</p>
        ${readers && html`<${Lock} ...${{ app, readers }} />`}
        ${!person && button("Topic", () => app.speaker.begin(`/topic ${topic}`), "")}
        ${room.joined && !readers && name !== "#lobby" && button("Leave", () => app.leave(name), "")}
        <button aria-pressed=${isMuted} onClick=${() => app.mute(muted, !isMuted)}>
          ${isMuted ? "Muted" : "Mute"}
        </button>
      </div>
      ${readers && html`<${MembershipBanner} ...${{ app, readers }} />`}
      <${Log} key=${name} app=${app} room=${room} />
      <${Composer} key=${`box ${name}`} app=${app} to=${person?.nick ?? name} />
    </main>
  `;
}

function presenceText({ user }) {
  if (!user) return "Offline, will receive messages later";
  if (!user.reachable) return "Unreachable, will receive messages later";
  return user.away === null ? `Online on ${nameOf(user.node)}` : `Away: ${user.away}`;
}

/**
 * The message list. At the bottom it follows new messages. Elsewhere it preserves the
 * scroll position when rows are inserted above or below.
 */
class Log extends Component {
  componentDidMount() {
    this.settle(this.props.room.scrollPosition);
    this.observer = new ResizeObserver(() => this.settle(this.props.room.scrollPosition));
    this.observer.observe(this.box);
  }

  componentWillUnmount() {
    this.observer.disconnect();
  }

  /**
   * Capture the position again, since the user may have scrolled after the last scroll
   * event.
   */
  getSnapshotBeforeUpdate() {
    this.trackScroll();
    return this.props.room.scrollPosition;
  }

  componentDidUpdate(_, __, position) {
    const { history } = this.props.app;
    const goal = history.goal && this.row(history.goal);
    if (goal) position = { key: history.goal, offset: this.box.clientHeight / 3 };
    else if (history.isJumpingToEnd) position = null;
    history.isJumpingToEnd = false;
    this.settle(position);
    if (!goal) return;
    history.goal = null;
    goal.classList.add("found");
    setTimeout(() => goal.classList.remove("found"), 2000);
  }

  row = (key) => this.list.querySelector(`[data-key="${key}"]`);

  /** Scroll to `position`, or to the end if it is null. */
  settle(position) {
    const row = position && this.row(position.key);
    this.box.scrollTop = row ? row.offsetTop - position.offset : this.box.scrollHeight;
    this.trackScroll();
  }

  /**
   * Record the first visible row and its offset (null at the end), and prefetch
   * history.
   */
  trackScroll() {
    const { app, room } = this.props;
    const { scrollTop, scrollHeight, clientHeight } = this.box;
    if (!clientHeight) return; // Hidden behind another view on a phone.
    const below = scrollHeight - scrollTop - clientHeight;
    // Dividers move when older messages are inserted, so they cannot be scroll anchors.
    const isSeen = (row) =>
      row.offsetTop + row.offsetHeight > scrollTop && !row.matches(".day, .new");
    const isAbove = below > AT_END_PX || !room.atEnd;
    const row = isAbove && [...this.list.children].find(isSeen);
    const position = row && { key: row.dataset.key, offset: row.offsetTop - scrollTop };
    if (!position !== !room.scrollPosition) app.draw(); // Show or hide the jump button.
    room.scrollPosition = position || null;
    if (!position) app.seeEnd(room);
    if (!this.list.children.length) return; // The first page is about to render.
    if (scrollTop < PREFETCH_PX) app.history.fetch(room, "older");
    if (below < PREFETCH_PX) app.history.fetch(room, "newer");
  }

  /** Move the focus between messages with the arrow keys. */
  move(event) {
    const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
    const buttons = [...this.list.querySelectorAll("button.more")];
    const at = buttons.indexOf(event.target);
    if (!step || at < 0) return;
    event.preventDefault();
    buttons[at + step]?.focus();
  }

  render({ app, room }) {
    const rows = app.chat.rows(room, app.cluster.updates);
    const last = rows.findLast((row) => row.kind === "line");
    const isEmpty = room.atStart && !rows.length;
    return html`
      <div
        class="log"
        role="log"
        aria-label=${`Messages in ${nameOf(room.name)}`}
        aria-relevant="additions"
        aria-live=${app.history.isBackfill ? "off" : "polite"}
        tabindex="-1"
        ref=${(box) => (this.box = box)}
        onScroll=${() => this.trackScroll()}
        onKeyDown=${(event) => this.move(event)}
      >
        ${isEmpty && html`<p class="empty">No messages yet.</p>`}
        <ol ref=${(list) => (this.list = list)}>
          ${rows.map((row) => this.draw(row, row === last))}
        </ol>
      </div>
      ${room.scrollPosition && html`<${JumpToLatest} app=${app} room=${room} />`}
    `;
  }

  draw({ kind, key, time, message, one, update, late, isSame }, isLast) {
    const { app } = this.props;
    if (kind === "day" || kind === "new") {
      const text = kind === "day" ? day(time, Date.now()) : "New";
      return html`<li key=${key} data-key=${key} class=${kind}>${text}</li>`;
    }
    if (kind === "written") return html`<${PendingMessage} key=${key} app=${app} one=${one} />`;
    if (kind === "news") return html`<${ClusterUpdate} key=${key} ...${{ app, update, late }} />`;
    const isMine = app.chat.isMine(message);
    const isChosen = app.chosen?.id === message.id;
    const receipt = isMine || isChosen ? app.chat.receiptOf(message) : null;
    const flags = { isSame, isMine, isChosen, isLast, isOpen: app.menu === message.id };
    return html`<${Message} key=${key} id=${key} ...${{ app, message, receipt, ...flags }} />`;
  }
}

const JumpToLatest = ({ app, room }) =>
  button(
    `${room.below ? `${room.below} new` : "Jump to latest"} ↓`,
    () => app.history.toEnd(room),
    "below",
  );

/** Text prefixes for moderation messages. */
const RULES = { mode: "set mode ", invite: "invited ", kick: "removed " };

/** Matches the user IDs that follow nicks in moderation messages. */
const USER_IDS = /=[0-9a-f]{64}\/\S*/gu;

/** Remove the user IDs from a moderation message, and turn `+o:bert` into `+o bert`. */
function readableRule(kind, text) {
  const readable = text.replace(USER_IDS, "");
  return kind === "mode" ? readable.replace(/((?:^| )[+-]\w):/gu, "$1 ") : readable;
}

/** A single chat message. */
class Message extends Pure {
  render({ app, id, message, receipt, isSame, isMine, isChosen, isLast, isOpen }) {
    const { kind, late, redacted, reactions, edited, fork, gap } = message;
    const nick = nameOf(message.display_nick ?? message.nick);
    const mentionClass = app.chat.mentionsMe(message) ? " call" : "";
    const notes = [
      edited && "edited",
      late && `arrived at ${clock(message.arrived)}`,
      fork && "from a forked feed",
      gap && "an earlier message is missing",
    ].filter(Boolean);
    const more = html`<button
      class="more"
      tabindex=${isLast ? 0 : -1}
      aria-expanded=${isOpen}
      aria-label=${`Message actions: ${nick}, ${clock(message.time)}`}
      onClick=${() => app.set({ menu: isOpen ? null : message.id })}
    >⋯</button>`;
    return html`
      <li data-key=${id} class=${`line ${redacted ? "gone" : kind}${mentionClass}`}>
        <time datetime=${message.time} aria-hidden=${isSame}>${clock(message.time)}</time>
        <bdi class=${`nick ${isMine ? "me" : color(message.nick)}`} title=${nick}
        >${nick}</bdi>
        <div class="said">
          <p dir="auto">${this.text(message, nick)}</p>
          ${notes.map((note) => html`<small>${note}</small>`)}
          ${reactions && html`<${Reactions} ...${{ app, message, reactions }} />`}
          ${isOpen && html`<${Menu} ...${{ app, message, isMine, nick }} />`}
        </div>
        ${receipt && html`<${Receipt} ...${{ app, message, receipt, isChosen }} />`}
        ${kind !== "topic" && !RULES[kind] && !redacted && more}
      </li>
    `;
  }

  text({ kind, redacted, text: originalText, edited }, nick) {
    if (redacted) return "This message was deleted.";
    const text = edited ?? originalText;
    if (RULES[kind]) return [RULES[kind], richText(readableRule(kind, originalText))];
    if (kind === "topic")
      return text ? ["set the topic: ", richText(text)] : "cleared the topic";
    const rows = text.slice(0, MAX_CHARACTERS).split("\n", MAX_ROWS + 1);
    const shown = this.state.isExpanded ? text : rows.slice(0, MAX_ROWS).join("\n");
    const more = text.length - shown.length;
    const expand = () => this.setState({ isExpanded: true });
    return [
      kind === "emote" && `${nick} `,
      richText(shown),
      more > 0 && button(`… ${count(more, "more character")}`, expand),
    ];
  }
}

/** The delivery status of a message. */
function Receipt({ app, message, receipt: { have, of, members }, isChosen }) {
  const isAll = have.length >= of;
  const noun = members > of ? "sampled member" : "member";
  const label = `Delivered to ${have.length} of ${count(of, noun)}`;
  const sign = isAll ? (members > 1 ? "✓" : "local only") : `${have.length}/${of}`;
  return html`<button
    class=${`got ${isAll ? "all" : ""}`}
    tabindex="-1"
    aria-pressed=${isChosen}
    aria-label=${label}
    title=${label}
    onClick=${() => app.choose(isChosen ? null : message)}
  >${sign}</button>`;
}

function Reactions({ app, message, reactions }) {
  const chip = ([emoji, nicks]) => {
    const isMine = nicks.includes(app.chat.me.nick);
    const names = nicks.map(nameOf).join(", ");
    return html`<button
      aria-pressed=${isMine}
      aria-label=${`${plain(emoji)}: ${names}`}
      title=${names}
      onClick=${() => app.speaker.react(message, emoji, isMine)}
    >${plain(emoji)} ${nicks.length}</button>`;
  };
  return html`<div class="reactions">${Object.entries(reactions).map(chip)}</div>`;
}

const focusFirst = (menu) => menu?.firstElementChild.focus();

/** The message actions menu, shown below the text. */
function Menu({ app, message, isMine, nick }) {
  const { speaker } = app;
  const menuItem = (text, action, label) => {
    const clicked = ({ target }) => {
      target.closest("li").querySelector(".more").focus();
      app.set({ menu: null });
      action();
    };
    return html`<button aria-label=${label} onClick=${clicked}>${text}</button>`;
  };
  const react = (emoji) =>
    menuItem(emoji, () => speaker.react(message, emoji), `React with ${emoji}`);
  return html`
    <div class="menu" role="group" aria-label="Message actions" ref=${focusFirst}>
      ${EMOJI.map(react)}
      ${isMine && menuItem("Edit", () => speaker.edit(message))}
      ${isMine && menuItem("Delete", () => speaker.refer("redact", message))}
      ${!isMine && menuItem(`Message ${nick}`, () => app.go(`@${message.display_nick ?? message.nick}`))}
      ${menuItem("Message info", () => app.choose(message))}
    </div>
  `;
}

/** An outgoing message that the node has refused or has not confirmed yet. */
function PendingMessage({ app, one }) {
  const { speaker } = app;
  const actions = html`<small class="refusal">
    ${one.target ? "Edit not saved" : "Not sent"}: ${plain(one.refusal ?? "")} ·${" "}
    ${button("Retry", () => speaker.retry(one))} ·${" "}
    ${!one.target && [button("Edit", () => speaker.revise(one)), " · "]}
    ${button("Delete", () => speaker.discard(one))}
  </small>`;
  return html`
    <li data-key=${one.token} class=${`line ${one.refusal ? "refused" : "written"}`}>
      <time>${clock(one.time)}</time>
      <bdi class="nick me">${nameOf(one.nick)}</bdi>
      <div class="said"><p dir="auto">${plain(one.text)}</p>${one.refusal && actions}</div>
      ${!one.refusal && html`<span class="got" aria-label="Sending">…</span>`}
    </li>
  `;
}

/** A membership update in the timeline, with a link to the messages that it delayed. */
function ClusterUpdate({ app, update, late }) {
  const isBad = update.type === "lost" || update.type === "ended";
  const show = () => app.history.show(late[0]);
  return html`
    <li data-key=${update.time} class=${`news ${isBad ? "bad" : "good"}`}>
      <time>${clock(update.time)}</time>
      <p>
        ${updateText(update)}${" "}
        ${late.length > 0 && button(`${count(late.length, "message")} arrived late`, show)}
      </p>
    </li>
  `;
}
