/**
 * The center pane: a conversation and its messages.
 */

import { AccountNotices, hostOf } from "./account.js";
import { Composer } from "./composer.js";
import { updateText } from "./members.js";
import { Pure, button } from "./parts.js";
import { Component, html } from "./preact.js";
import { Lock, MembershipBanner } from "./private.js";
import { renderSpans, truncate } from "./spans.js";
import { clock, color, count, day, nameOf, plain } from "./words.js";

export const LOBBY = "#lobby";

const EMOJI = ["👍", "❤️", "😂", "🎉", "👀", "✅"];

/** Longer messages are truncated, with a button to show the rest. */
const PREVIEW = { characters: 3000, lines: 20 };

/** Fetch more history within this distance of either end of the loaded messages. */
const PREFETCH_PX = 600;

/** Within this distance of the bottom, the view follows new messages. */
const AT_END_PX = 30;

export function RoomView({ app, room }) {
  const { id, name, topic, topic_spans, readers } = room;
  const person = app.chat.people.get(room.person);
  const isDirect = room.kind === "direct";
  const isMuted = Boolean(person ? person.is_muted : room.is_muted);
  const mute = () => app.request(isMuted ? "unmute" : "mute", { room: person ? `@${person.id}` : id });
  const canLeave = room.is_listed && room.is_joined && room.kind === "public" && id !== LOBBY;
  const aboutRoom = room.is_listed && topic_spans ? renderSpans(topic_spans) : plain(topic);
  return html`
    <main class="chat" aria-label=${`Chat in ${nameOf(name)}`}>
      <div class="head">
        <h1><bdi>${nameOf(person?.nick ?? name)}</bdi></h1>
        <p class="about" dir="auto">${isDirect ? plain(aboutPerson(person)) : aboutRoom}</p>
        ${readers && html`<${Lock} ...${{ app, readers }} />`}
        ${!isDirect && button("Topic", () => app.speaker.begin(`/topic ${topic}`), "")}
        ${canLeave && button("Leave", () => app.leave(room), "")}
        <button aria-pressed=${isMuted} onClick=${mute}>${isMuted ? "Muted" : "Mute"}</button>
      </div>
      <${AccountNotices} app=${app} />
      ${readers && html`<${MembershipBanner} ...${{ app, readers }} />`}
      ${person && html`<${PersonBanner} ...${{ app, person }} />`}
      ${room.is_archived && html`<${ArchiveBanner} ...${{ app, room }} />`}
      <${Log} key=${id} app=${app} room=${room} />
      <${Composer} key=${`box ${id}`} app=${app} to=${person?.nick ?? name} />
    </main>
  `;
}

const aboutPerson = (person) => `${person?.name || "Direct message"} · ${presenceText(person)}`;

function presenceText(person) {
  if (person?.is_removed) return "Account removed";
  if (!person?.online) return "Offline, will receive messages later";
  if (!person.reachable) return "Unreachable, will receive messages later";
  return person.away === null ? `Online on ${nameOf(person.node ?? "")}` : `Away: ${person.away}`;
}

/** Warn that someone other than the expected person may read a direct conversation. */
function PersonBanner({ app, person }) {
  const nick = nameOf(person.nick);
  if (person.has_changed_key)
    return html`<p class="standing" role="status">
      <span>${nick} has a new key, and may not be the ${nameOf(person.handle)} you know. Direct messages are blocked until the key is accepted.</span>
      ${button("Verify", () => app.speaker.enqueue(`/verify ${person.nick}`), "act")}
    </p>`;
  const host = ["account", "guest"].includes(person.kind) && hostOf(app.chat, person);
  if (!host || host === nameOf(app.chat.self.nick)) return null;
  return html`<p class="standing note" role="note">${host} runs the node that ${nick} uses, and can read this conversation.</p>`;
}

const ArchiveBanner = ({ app, room }) => html`<p class="standing" role="status">
  <span>This room is archived.</span>
  ${button("Restore", () => app.request("archive", { room: room.id, archived: false }), "act")}
</p>`;

/** Let a nick such as `bert~1a2b` wrap before its suffix. */
const breakBeforeSuffix = (nick) => nick.split(/(?=~)/).map((part) => html`${part}<wbr />`);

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

  size = () => `${this.box.clientWidth}x${this.box.clientHeight}`;

  /** Scroll to `position`, or to the end if it is null. */
  settle(position) {
    this.settledSize = this.size();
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
    // A resize moves the rows before the observer runs. That is not the user scrolling.
    if (this.size() !== this.settledSize) return;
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
    const isMine = Boolean(message.is_own);
    const isChosen = app.chosen?.id === message.id;
    const receipt = isMine || isChosen ? app.chat.receiptOf(message) : null;
    const flags = { isSame, isMine, isChosen, isLast, isOpen: app.menu === message.id };
    return html`<${Message} key=${key} id=${key} ...${{ app, message, receipt, ...flags }} />`;
  }
}

const JumpToLatest = ({ app, room }) =>
  button(
    `${room.unread ? `${room.unread} new` : "Jump to latest"} ↓`,
    () => app.history.toEnd(room),
    "below",
  );

/** A single chat message. */
class Message extends Pure {
  render({ app, id, message, receipt, isSame, isMine, isChosen, isLast, isOpen }) {
    const { kind, late, redacted, reactions, edited, fork, gap, summary } = message;
    const nick = nameOf(message.nick);
    const mentionClass = message.is_mention && app.room.kind !== "direct" ? " call" : "";
    const notes = [
      edited && !redacted && "edited",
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
      <li data-key=${id} class=${`line ${redacted ? "gone" : summary ? "change" : kind}${mentionClass}`}>
        <time datetime=${message.time} aria-hidden=${isSame}>${clock(message.time)}</time>
        <bdi class=${`nick ${isMine ? "me" : color(message.sender)}`} title=${message.name ? `${nameOf(message.name)} (${nick})` : nick}
        >${!summary && breakBeforeSuffix(nick)}</bdi>
        <div class="said">
          ${message.quote && html`<${Quote} ...${{ app, message }} />`}
          <div class="text" dir="auto">${this.text(message, nick)}</div>
          ${notes.map((note) => html`<small>${note}</small>`)}
          ${reactions && html`<${Reactions} ...${{ app, message, reactions }} />`}
          ${isOpen && html`<${Menu} ...${{ app, message, isMine, nick }} />`}
        </div>
        ${receipt && html`<${Receipt} ...${{ app, message, receipt, isChosen }} />`}
        ${!summary && !redacted && more}
      </li>
    `;
  }

  text({ kind, redacted, summary, spans }, nick) {
    if (redacted) return "This message was deleted.";
    if (summary) return plain(summary);
    const shown = this.state.isExpanded ? { spans } : truncate(spans, PREVIEW);
    return [
      kind === "emote" && `${nick} `,
      renderSpans(shown.spans),
      shown.isTruncated && ["… ", button("Show all", () => this.setState({ isExpanded: true }))],
    ];
  }
}

/** The message that a reply answers. Clicking it jumps to that message. */
function Quote({ app, message: { quote, reply_to: id, conversation, room } }) {
  const isShown = !["unavailable", "muted"].includes(quote.state);
  return html`<button
    class=${`parent ${quote.state}`}
    tabindex="-1"
    disabled=${!isShown}
    aria-label=${`In reply to ${plain(quote.text)}`}
    onClick=${() => app.history.showById({ id, conversation, room })}
  ><bdi>${plain(quote.text)}</bdi></button>`;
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
  const chip = ({ emoji, nicks, is_own: isMine }) => {
    const names = nicks.map(nameOf).join(", ");
    return html`<button
      aria-pressed=${isMine}
      aria-label=${`${plain(emoji)}: ${names}`}
      title=${names}
      onClick=${() => app.speaker.react(message, emoji)}
    >${plain(emoji)} ${nicks.length}</button>`;
  };
  return html`<div class="reactions">${reactions.map(chip)}</div>`;
}

const focusFirst = (menu) => menu?.firstElementChild.focus();

/** The message actions menu, shown below the text. */
function Menu({ app, message, isMine, nick }) {
  const { speaker } = app;
  const sender = app.chat.people.get(message.sender);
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
      ${menuItem("Reply", () => speaker.reply(message))}
      ${isMine && menuItem("Edit", () => speaker.edit(message))}
      ${isMine && menuItem("Delete", () => speaker.refer("redact", message))}
      ${!isMine && sender && menuItem(`Message ${nick}`, () => app.go(app.chat.roomWith(sender)))}
      ${menuItem("Message info", () => app.choose(message))}
    </div>
  `;
}

/** An outgoing message that the node has refused or has not confirmed yet. */
function PendingMessage({ app, one }) {
  const { speaker } = app;
  const actions = html`<small class="refusal">
    ${one.editing ? "Edit not saved" : "Not sent"}: ${plain(one.refusal ?? "").replace(/^Not (sent|saved): /i, "")} ·${" "}
    ${button("Retry", () => speaker.retry(one))} ·${" "}
    ${button("Edit", () => speaker.revise(one))} ·${" "}
    ${button("Delete", () => speaker.discard(one))}
  </small>`;
  return html`
    <li data-key=${one.token} class=${`line ${one.refusal ? "refused" : "written"}`}>
      <time>${clock(one.time)}</time>
      <bdi class="nick me">${nameOf(app.chat.self.nick)}</bdi>
      <div class="said"><div class="text" dir="auto">${plain(one.text)}</div>${one.refusal && actions}</div>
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
