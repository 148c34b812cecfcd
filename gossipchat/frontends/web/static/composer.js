/**
 * The box that one writes in. What is in it is kept as a draft, for each room.
 */

import { COMMANDS } from "./commands.js";
import { button } from "./parts.js";
import { Component, html } from "./preact.js";
import { nameOf, plain } from "./words.js";

export class Composer extends Component {
  componentDidMount() {
    const { app } = this.props;
    this.draft = `draft ${app.room}`;
    this.box.value = app.memory.recall(this.draft, "");
    app.box = this.box;
    if (matchMedia("(pointer: fine)").matches) this.box.focus();
  }

  typed() {
    const { app } = this.props;
    if (!app.speaker.editing) app.memory.keep(this.draft, this.box.value);
    if (app.problem) app.tell(null);
  }

  send(event) {
    event.preventDefault();
    const text = this.box.value.trimEnd();
    if (!text.trim()) return;
    this.box.value = "";
    this.typed();
    this.props.app.speaker.typed(text);
  }

  pressed(event) {
    const { app } = this.props;
    const { key, shiftKey, altKey, isComposing } = event;
    const isEmpty = !this.box.value;
    if (isComposing || shiftKey || altKey) return;
    if (key === "Enter") this.send(event);
    else if (key === "Tab" && this.complete()) event.preventDefault();
    else if (key === "ArrowUp" && isEmpty && app.chat.lastOwn(app.room)) {
      event.preventDefault(); // it would move the caret
      app.speaker.edit(app.chat.lastOwn(app.room));
    } else if (key === "PageUp" || key === "PageDown") {
      const log = document.querySelector(".log");
      log.scrollBy(0, (key === "PageUp" ? -0.85 : 0.85) * log.clientHeight);
      event.preventDefault();
    }
  }

  /** End the name that was begun; false: there is none, and Tab goes on. */
  complete() {
    const { box } = this;
    const { chat, room } = this.props.app;
    const before = box.value.slice(0, box.selectionStart);
    const begun = before.match(/\S+$/u)?.[0].toLowerCase();
    const spoke = chat.room(room).lines.map(({ display_nick, nick }) => display_nick ?? nick);
    const nicks = [...spoke.reverse(), ...chat.people.map(({ nick }) => nick)];
    const others = [...chat.listed.map(({ name }) => name), ...Object.keys(COMMANDS)];
    const isIt = (name) =>
      name.toLowerCase().startsWith(begun) && name !== chat.me.nick;
    const found = begun && [...nicks, ...others].find(isIt);
    if (!found) return false;
    const isCall = begun.length === before.length && nicks.includes(found);
    const from = before.length - begun.length;
    box.setRangeText(found + (isCall ? ": " : " "), from, before.length, "end");
    this.typed();
    return true;
  }

  render({ app, to }) {
    const { speaker, problem } = app;
    const { editing } = speaker;
    const label = editing ? "Edit message" : `Message ${nameOf(to)}`;
    const correcting = html`<p class="soft">
      Editing message ·${" "}
      ${button("Cancel", () => speaker.edit(null))}
    </p>`;
    return html`
      <form onSubmit=${(event) => this.send(event)}>
        ${problem && html`<p class="problem" role="alert">${plain(problem)}</p>`}
        ${editing && correcting}
        <textarea
          rows="1"
          aria-label=${label}
          placeholder=${label}
          ref=${(box) => (this.box = box)}
          onInput=${() => this.typed()}
          onKeyDown=${(event) => this.pressed(event)}
        ></textarea>
        <button class="send">${editing ? "Save" : "Send"}</button>
      </form>
    `;
  }
}
