/**
 * The second machine: the line that lets it in, and a field for the line of others.
 */

import { Dialog, button } from "./parts.js";
import { Component, html } from "./preact.js";

const LOOK_MS = 500;
/** Pause between questions to a node that starts again. */

export class Invite extends Component {
  state = { line: null, why: null };

  componentDidMount() {
    this.ask("invite");
  }

  /** What the node answers is shown; while it starts again, it is asked again. */
  async ask(what, fields) {
    const { connection } = this.props.app;
    try {
      const { code: line, restarting: restarts } = await connection.ask(what, fields);
      if (what === "accept") return this.props.app.set({ dialog: null });
      this.setState({ line, isClosed: false, why: restarts && "Restarting the node…" });
      if (restarts) setTimeout(() => this.ask("invite"), 2 * LOOK_MS);
    } catch (refusal) {
      if (refusal.kind === "lost") setTimeout(() => this.ask("invite"), LOOK_MS);
      else if (what === "accept") this.setState({ refused: refusal.message });
      else this.setState({ why: refusal.message, isClosed: true });
    }
  }

  join(event) {
    event.preventDefault();
    this.ask("accept", { code: event.target.elements.line.value });
  }

  render({ app }, { line, why, isClosed, isCopied, refused }) {
    const select = (event) => event.target.select();
    const copy = () =>
      navigator.clipboard.writeText(line).then(() => this.setState({ isCopied: true }));
    const given = html`
      <p>
        On the other device, paste this code under “Invite or join”, or run${" "}
        <code>gossipchat accept</code>. Anyone with the code can join and read everything
        except direct messages and private rooms.
      </p>
      <input readonly aria-label="Your invite code" value=${line} onFocus=${select} />
      ${button(isCopied ? "Copied" : "Copy", copy, "send")}
    `;
    const open = () => this.ask("invite", { open: true });
    const opening = button("Allow network connections and restart", open, "send");
    return html`
      <${Dialog} app=${app} name="invite" label="Invite or join">
        <form method="dialog"><button>Close</button></form>
        <h2>Invite someone</h2>
        ${why && html`<p role="status">${why}</p>`} ${isClosed && !line && opening} ${line && given}
        <h2>Or join with an invite code</h2>
        ${refused && html`<p class="problem" role="alert">${refused}</p>`}
        <form onSubmit=${(event) => this.join(event)}>
          <input
            name="line"
            required
            autocomplete="off"
            aria-label="Invite code"
            placeholder="gossipchat:…"
          />
          <button class="act">Join</button>
        </form>
      <//>
    `;
  }
}
