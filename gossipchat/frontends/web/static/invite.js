/**
 * The invite dialog: shows our invite code and accepts a code from someone else.
 */

import { Dialog, button } from "./parts.js";
import { Component, html } from "./preact.js";

/** Interval between requests while the node restarts. */
const POLL_MS = 500;

export class Invite extends Component {
  state = { inviteCode: null, statusText: null };

  componentDidMount() {
    this.request("invite");
  }

  /**
   * Send a request and show the response. Polls for the invite code while the node
   * restarts.
   */
  async request(command, fields) {
    const { connection } = this.props.app;
    try {
      const { code: inviteCode, restarting: restarts } = await connection.request(command, fields);
      if (command === "accept") return this.props.app.set({ dialog: null });
      this.setState({ inviteCode, isClosed: false, statusText: restarts && "Restarting the node…" });
      if (restarts) setTimeout(() => this.request("invite"), 2 * POLL_MS);
    } catch (error) {
      if (error.kind === "lost") setTimeout(() => this.request("invite"), POLL_MS);
      else if (command === "accept") this.setState({ errorText: error.message });
      else this.setState({ statusText: error.message, isClosed: error.kind === "refused" });
    }
  }

  join(event) {
    event.preventDefault();
    this.request("accept", { code: event.target.elements.line.value });
  }

  render({ app }, { inviteCode, statusText, isClosed, isCopied, errorText }) {
    const select = (event) => event.target.select();
    const copy = () =>
      navigator.clipboard.writeText(inviteCode).then(() => this.setState({ isCopied: true }));
    const codeSection = html`
      <p>
        On the other device, paste this code under “Invite or join”, or run${" "}
        <code>gossipchat accept</code>. Anyone with the code can join and read everything
        except direct messages and private rooms.
      </p>
      <input readonly aria-label="Your invite code" value=${inviteCode} onFocus=${select} />
      ${button(isCopied ? "Copied" : "Copy", copy, "send")}
    `;
    const open = () => this.request("invite", { open: true });
    const opening = button("Allow network connections and restart", open, "send");
    return html`
      <${Dialog} app=${app} name="invite" label="Invite or join">
        <form method="dialog"><button>Close</button></form>
        <h2>Invite someone</h2>
        ${statusText && html`<p role="status">${statusText}</p>`} ${isClosed && !inviteCode && opening} ${inviteCode && codeSection}
        <h2>Or join with an invite code</h2>
        ${errorText && html`<p class="problem" role="alert">${errorText}</p>`}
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
