/**
 * The account dialog: the user's name, sessions and IRC settings, and for the node's
 * owner, the accounts of other people.
 */

import { Dialog, RequestDialog, button } from "./parts.js";
import { html } from "./preact.js";
import { clock, day, nameOf, plain } from "./words.js";

/** Name the person who runs the node that `person` has an account on. */
export function hostOf(chat, person) {
  const device = person?.devices[0]?.id;
  const isHost = ({ kind, devices }) => kind === "owner" && devices.some(({ id }) => id === device);
  const host = [...chat.people.values()].find(isHost);
  return host ? nameOf(host.nick) : "Someone else";
}

/** The notices about the user's own account, which are shown above every conversation. */
export function AccountNotices({ app }) {
  const { me, people } = app.chat;
  const self = people.get(me.person);
  const notice = (content) => html`<p class="standing note" role="note"><span>${content}</span></p>`;
  return [
    !me.is_owner &&
      notice(`${hostOf(app.chat, self)} runs this node and can read your messages, including direct messages and private rooms.`),
    self && self.nick !== self.handle &&
      notice([`Someone else also uses the name ${nameOf(self.handle)}. `, button("Choose another", () => app.set({ dialog: "account" }))]),
  ];
}

const copyable = (label, value) =>
  html`<input readonly aria-label=${label} value=${value} onFocus=${({ target }) => target.select()} />`;

const isLoopback = (host) => /^(127\.|localhost$|\[?::1\]?$)/.test(host);

export class Account extends RequestDialog {
  state = { sessions: [], accounts: [], irc: null, link: null };

  componentDidMount() {
    this.load();
    const showIrc = (irc) => this.setState({ irc });
    const showError = ({ message }) => this.setState({ ircError: message });
    this.props.app.connection.request("irc_settings").then(showIrc, showError);
  }

  async load() {
    const { app } = this.props;
    const accounts = app.chat.me.is_owner ? await app.request("accounts", {}, []) : [];
    const lists = [undefined, ...accounts.map(({ id }) => id)].map((account) => app.request("sessions", { account }, []));
    const sessions = new Map((await Promise.all(lists)).flat().map((session) => [session.id, session]));
    this.setState({ accounts, sessions: [...sessions.values()] });
  }

  /** Send a request that changes the lists, and load them again. */
  async change(command, fields) {
    const result = await this.request(command, fields);
    await this.load();
    return result;
  }

  async rename(event) {
    event.preventDefault();
    const { nick, fullName } = event.target.elements;
    if (await this.request("nick", { nick: nick.value.trim(), name: fullName.value.trim() }))
      this.props.app.set({ dialog: null });
  }

  async createLink(account) {
    const link = await this.request("link", { account: account?.id });
    if (link) this.setState({ link: { ...link, account } });
  }

  async createIrcPassword() {
    const irc = await this.change("irc_settings", { new_password: true });
    if (irc) this.setState({ irc });
  }

  async addAccount(event) {
    event.preventDefault();
    const { handle } = event.target.elements;
    const account = await this.change("add_account", { account: handle.value.trim() });
    if (!account) return;
    handle.value = "";
    this.createLink(account);
  }

  removeAccount({ id, nick }) {
    if (confirm(`Remove ${nameOf(nick)}? They will be signed out everywhere. This can't be undone.`))
      this.change("remove_account", { account: id });
  }

  session({ id, person, nick, label, last_used, is_current }) {
    const isOwn = person === this.props.app.chat.me.person;
    const lastUsed = `last used ${day(last_used, Date.now())}, ${clock(last_used)}`;
    return html`<li key=${id}>
      <bdi>${!isOwn && `${nameOf(nick)}: `}${plain(label)}</bdi>
      <small>${is_current ? "this browser" : lastUsed}</small>
      ${button("Sign out", () => this.change("revoke_session", { session: id }))}
    </li>`;
  }

  link({ url, account }) {
    const who = account ? `Send this link to ${nameOf(account.nick)}.` : "Open this link on your other device.";
    return html`
      ${copyable("Sign-in link", url)}
      <p class="soft">
        ${who} It works once, for an hour.${" "}
        ${isLoopback(new URL(url).hostname) &&
        html`<b>Other devices can't reach this node yet.</b> Start it with <code>--web tcp:8080:interface=0.0.0.0</code> first.`}
      </p>
    `;
  }

  irc({ host, port, tls, fingerprint, nick, username, password, is_local_only, text }) {
    const generate = button("Generate a password", () => this.createIrcPassword());
    return html`
      <dl class="irc">
        <dt>Server</dt><dd>${host}${is_local_only && html` <small>(only from the node's computer)</small>`}</dd>
        <dt>Port</dt><dd>${port}</dd>
        <dt>TLS</dt><dd>${tls ? "On" : "Off"}</dd>
        ${fingerprint && html`<dt>Fingerprint</dt><dd><code>${fingerprint}</code></dd>`}
        <dt>Login method</dt><dd>SASL PLAIN</dd>
        <dt>Nick</dt><dd><bdi>${nameOf(nick)}</bdi></dd>
        <dt>User name</dt><dd><bdi>${nameOf(username)}</bdi></dd>
        <dt>Password</dt>
        <dd>${password ? html`<code>${password}</code> <small>(shown only once)</small>` : generate}</dd>
      </dl>
      <details><summary>As text, with commands for WeeChat and Irssi</summary><pre>${plain(text)}</pre></details>
    `;
  }

  accounts({ accounts, link }) {
    const row = (account) => html`<li key=${account.id}>
      <bdi>${nameOf(account.nick)}</bdi>
      <small>${plain(account.name)}</small>
      ${button("Sign-in link", () => this.createLink(account))}
      ${button("Remove", () => this.removeAccount(account))}
    </li>`;
    return html`
      <h2>Accounts on this node</h2>
      <p class="soft">For a colleague who has only a phone. They are told that you can read their messages.</p>
      <ul class="accounts">${accounts.map(row)}</ul>
      ${link?.account && this.link(link)}
      <form onSubmit=${(event) => this.addAccount(event)}>
        <input name="handle" required autocomplete="off" aria-label="Nick of the new account" placeholder="Nick" />
        <button class="act">Add account</button>
      </form>
    `;
  }

  render({ app }, { sessions, irc, ircError, link }) {
    const { me, people } = app.chat;
    const self = people.get(me.person);
    return html`
      <${Dialog} app=${app} name="private account" label="Your account">
        <form method="dialog"><button>Close</button></form>
        <h2>Your name</h2>
        <form onSubmit=${(event) => this.rename(event)}>
          <input name="nick" required autocomplete="off" aria-label="Nick" placeholder="Nick" defaultValue=${self?.handle} />
          <input name="fullName" autocomplete="off" aria-label="Display name" placeholder="Display name" defaultValue=${self?.name} />
          <button class="act">Save</button>
        </form>
        ${this.errorNotice}
        <h2>Sessions</h2>
        <ul class="sessions">${sessions.map((session) => this.session(session))}</ul>
        ${button("Sign in on another device", () => this.createLink())}
        ${link && !link.account && this.link(link)}
        <h2>IRC client settings</h2>
        ${irc ? this.irc(irc) : html`<p class="soft">${ircError}</p>`}
        ${me.is_owner && this.accounts(this.state)}
      <//>
    `;
  }
}

const HOW_TO_SIGN_IN = html`
  <p>
    On the computer that runs this node, run <code>gossipchat web</code> to sign in there, or${" "}
    <code>gossipchat web --link</code> to get a link for this browser. If you are signed in on
    another device, select your name there and then “Sign in on another device”.
  </p>
  <p>If this is someone else's node, ask them for a sign-in link.</p>
`;

const REFUSALS = {
  sign_in_required: ["Sign in to gossipchat", HOW_TO_SIGN_IN],
  invalid_link: ["This link has expired or has already been used", HOW_TO_SIGN_IN],
  signed_out: ["You have been signed out", HOW_TO_SIGN_IN],
  too_many_tabs: ["Too many open tabs", html`<p>Close one and reload this page.</p>`],
};

/** The page for a browser that the node does not serve. */
export function SignInPage({ refusal }) {
  const [title, explanation] = REFUSALS[refusal] ?? REFUSALS.sign_in_required;
  document.title = "gossipchat";
  return html`<main class="wait sign-in"><h1>${title}</h1>${explanation}</main>`;
}
