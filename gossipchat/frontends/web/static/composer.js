/**
 * The message box. Its content is stored as a draft for each conversation.
 */

import { button } from "./parts.js";
import { Component, html } from "./preact.js";
import { nameOf, plain } from "./words.js";

export class Composer extends Component {
  componentDidMount() {
    const { app } = this.props;
    app.box = this.box;
    app.speaker.showDraft();
    if (matchMedia("(pointer: fine)").matches) this.box.focus();
  }

  typed() {
    const { app } = this.props;
    app.speaker.saveDraft();
    if (app.problem) app.showNotice(null);
  }

  send(event) {
    event.preventDefault();
    this.props.app.speaker.submit();
  }

  pressed(event) {
    const { app } = this.props;
    const { key, shiftKey, altKey, isComposing } = event;
    const isEmpty = !this.box.value;
    if (isComposing || shiftKey || altKey) return;
    if (key === "Enter") this.send(event);
    else if (key === "Tab" && this.complete()) event.preventDefault();
    else if (key === "ArrowUp" && isEmpty && app.chat.lastSentMessage(app.room)) {
      event.preventDefault(); // The key would otherwise move the caret.
      app.speaker.edit(app.chat.lastSentMessage(app.room));
    } else if (key === "PageUp" || key === "PageDown") {
      const log = document.querySelector(".log");
      log.scrollBy(0, (key === "PageUp" ? -0.85 : 0.85) * log.clientHeight);
      event.preventDefault();
    }
  }

  /**
   * Autocomplete the word before the caret. Returns false if nothing matches, so that
   * Tab moves the focus.
   */
  complete() {
    const { box } = this;
    const { chat, room } = this.props.app;
    const before = box.value.slice(0, box.selectionStart);
    const prefix = before.match(/\S+$/u)?.[0].toLowerCase();
    const { rooms, otherRooms, people } = chat.sections;
    const authors = room.messages.map(({ nick }) => nick).reverse();
    const nicks = [...authors, ...people.map(({ person }) => chat.people.get(person)?.nick ?? "")];
    const others = [...people, ...rooms, ...otherRooms, ...chat.commands].map(({ name }) => name);
    const matches = (name) => name.toLowerCase().startsWith(prefix) && name !== chat.self.nick;
    const found = prefix && [...nicks, ...others].find(matches);
    if (!found) return false;
    const isMention = prefix.length === before.length && nicks.includes(found);
    const from = before.length - prefix.length;
    box.setRangeText(found + (isMention ? ": " : " "), from, before.length, "end");
    this.typed();
    return true;
  }

  render({ app, to }) {
    const { speaker, problem, output } = app;
    const { editing, replying } = speaker;
    const label = editing ? "Edit message" : `Message ${nameOf(to)}`;
    const editingBanner = html`<p class="soft">
      Editing message ·${" "}
      ${button("Cancel", () => speaker.cancelEdit())}
    </p>`;
    const parentNick = replying && app.chat.people.get(replying.sender)?.nick;
    const replyBanner = html`<p class="soft">
      Replying to <bdi>${parentNick ? nameOf(parentNick) : "a message"}</bdi> ·${" "}
      ${button("Cancel", () => speaker.reply(null))}
    </p>`;
    return html`
      <form onSubmit=${(event) => this.send(event)}>
        ${output && html`<p class="output soft" role="status">${plain(output.join("\n"))}</p>`}
        ${problem && html`<p class="problem" role="alert">${plain(problem)}</p>`}
        ${editing ? editingBanner : replying && replyBanner}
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
