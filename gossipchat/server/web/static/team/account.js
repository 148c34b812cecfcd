/** The dialogs for the user's profile, sessions, IRC client and recovery key, and for accounts. */

import { hasSessionEnded, list, request } from "../api/client.js";
import { isOwnComputer, nodeDescription } from "../state/own-computer.js";
import { isPhoneOnly, people, self } from "../state/people.js";
import { canAddAccounts, canManage, isAdmin, refreshTeam, runsNode, team } from "../state/team.js";
import { Avatar, PersonName } from "../ui/avatar.js";
import { Button } from "../ui/button.js";
import { Checkbox, CopyButton, ErrorMessage, Note, useAction, useLoaded } from "../ui/controls.js";
import { confirmAction, Dialog, DialogActions, openDialog } from "../ui/dialog.js";
import { formatTime, safeName, safeText } from "../ui/format.js";
import { Icon } from "../ui/icons.js";
import { TextField } from "../ui/text-field.js";
import { showError } from "../ui/toast.js";
import { html, useState } from "../vendor/preact.js";
import { HostChoice, reachableServers } from "./host-choice.js";
import { OwnHosting } from "./hosting.js";
import { NickField, requireText } from "./name-fields.js";
import { suggestNick } from "./names.js";
import { openLinkFor, PhoneDialog } from "./phone.js";

/** @import { AccountInfo, IrcSettingsInfo, SessionInfo } from "../api/schema.js" */

const SESSION_POLL_INTERVAL_MS = 3000;

/** @param {{onClose: () => void}} props */
export function ProfileDialog({ onClose }) {
  const [name, setName] = useState(self.value?.name ?? "");
  const [nick, setNick] = useState(self.value?.handle ?? "");
  const { onSubmit, error } = useAction();

  async function save() {
    const isRenamed = requireText(nick, "a nick") !== self.value?.handle;
    await request("nick", { nick: isRenamed ? nick.trim() : null, name: name.trim() });
    onClose();
  }

  return html`<${Dialog} title="Edit profile" onClose=${onClose}>
    <form class="dialog-body stack" onSubmit=${onSubmit(save)}>
      <${TextField} label="Name" autofocus value=${name} onValue=${setName} />
      <${NickField} required value=${nick} onValue=${setNick} />
      <${ErrorMessage} text=${error} />
      <${DialogActions} onCancel=${onClose} type="submit">Save<//>
    </form>
  <//>`;
}

/** @param {{onClose: () => void}} props */
export function SessionsDialog({ onClose }) {
  const sessions = useLoaded(listSessions, SESSION_POLL_INTERVAL_MS);
  const { run, error } = useAction();

  /** @param {SessionInfo} session */
  function row(session) {
    const revoke = () =>
      run(async () => {
        await request("revoke_session", { session: session.id });
        await sessions.reload();
      });
    const owner = session.person === self.value?.id ? "" : `${safeName(session.nick)}: `;
    return html`<li key=${session.id}>
      <span class="tile"><${Icon} name=${session.kind === "irc" ? "hash" : "laptop"} /></span>
      <span class="grow">
        <bdi>${owner}${safeName(session.label)}</bdi><small>${describeUse(session)}</small>
      </span>
      <${Button} onClick=${revoke}>Sign out<//>
    </li>`;
  }

  return html`<${Dialog} title="Sessions" onClose=${onClose}>
    <div class="dialog-body stack">
      <p class="dim">
        These browsers and IRC clients are signed in through ${nodeDescription.value}. Signing one out also
        ends the sessions, passwords and invites that it created. That includes phones, yours or a
        colleague’s, that signed in at a server with its links.
      </p>
      <ul class="item-list sessions">${sessions.value?.map(row)}</ul>
      <${ErrorMessage} text=${error ?? sessions.error} />
      ${runsNode.value && html`<${PhoneAccess} /><${OwnHosting} />`}
    </div>
  <//>`;
}

/** End this browser's session. */
export async function signOut() {
  let wayBack = "To sign in again, you’ll need a code from somewhere else that you are signed in.";
  if (isOwnComputer.value) wayBack = "To sign in again, run “gossipchat web”.";
  else if (self.value && isPhoneOnly(self.value))
    wayBack += " Otherwise, ask an admin for a new link.";
  const isConfirmed = await confirmAction({
    title: "Sign out of this browser?",
    body: `This also ends the sign-ins, passwords and invites that it created. ${wayBack}`,
    action: "Sign out",
  });
  if (!isConfirmed) return;
  try {
    const current = (await list("sessions")).find(({ is_current }) => is_current);
    if (current) await request("revoke_session", { session: current.id });
  } catch (error) {
    // Success closes the connection before the response.
    if (!hasSessionEnded.value) showError(error);
  }
}

/** @param {{onClose: () => void}} props */
export function IrcDialog({ onClose }) {
  const settings = useLoaded(() => request("irc_settings"));
  const { run, error } = useAction();
  const generatePassword = () =>
    run(async () => settings.setValue(await request("irc_settings", { new_password: true })));
  return html`<${Dialog} title="IRC settings" onClose=${onClose}>
    <div class="dialog-body stack">
      ${settings.value && html`<${IrcSettings} settings=${settings.value} onGenerate=${generatePassword} />`}
      <${ErrorMessage} text=${error ?? settings.error} />
    </div>
  <//>`;
}

/** @param {{onClose: () => void}} props */
export function RecoveryKeyDialog({ onClose }) {
  const { run, error } = useAction();
  const [isDownloaded, setDownloaded] = useState(false);
  const path = team.value?.recovery_key_path ?? "";

  async function download() {
    const { text } = await request("recovery_key");
    const link = document.createElement("a");
    link.href = URL.createObjectURL(new Blob([text], { type: "text/plain" }));
    link.download = "recovery-key.txt";
    link.click();
    setDownloaded(true);
  }

  async function finish() {
    if (isDownloaded) await request("recovery_key", { delete: true });
    await refreshTeam();
    if (team.value?.recovery_key_path) throw new Error("The file is still on this computer.");
    onClose();
  }

  return html`<${Dialog} title="Put your recovery key away" onClose=${onClose}>
    <div class="dialog-body stack">
      <p>
        You need the recovery key to replace this computer or to hand over the team. Anyone who has
        it controls the team, including a thief who finds it here.
      </p>
      <p>Keep it in a safe place, such as a password manager or a USB stick. It is now in:</p>
      <p class="secret file-path">${path}</p>
      ${isDownloaded && html`<${Note} icon="warning" isWarning>Move the download off this computer, then delete the original. A lost key can’t be replaced.<//>`}
      <${ErrorMessage} text=${error} />
      <div class="dialog-actions">
        <${Button} onClick=${() => run(finish)}>${isDownloaded ? "Delete the original" : "I’ve moved it"}<//>
        ${isOwnComputer.value && html`<${Button} variant="primary" onClick=${() => run(download)}>Download<//>`}
      </div>
    </div>
  <//>`;
}

/** @param {{onClose: () => void}} props */
export function AccountsDialog({ onClose }) {
  const accounts = useLoaded(() => list("accounts"));
  const [name, setName] = useState("");
  const [typedNick, setNick] = useState(/** @type {string | null} */ (null));
  const nick = typedNick ?? suggestNick(name);
  const [server, setServer] = useState(
    /** @type {string | null} */ (reachableServers()[0]?.id ?? null),
  );
  const { onSubmit, error, clearError } = useAction();

  async function add() {
    const fields = {
      name: requireText(name, "their name"),
      account: requireText(nick, "a nick"),
      server,
    };
    const account = await request("add_account", fields);
    setName("");
    setNick(null);
    await accounts.reload();
    openDialog(PhoneDialog, { account });
  }

  const row = (/** @type {AccountInfo} */ account) => html`<li key=${account.id}>
    <${Avatar} person=${account} size=${30} />
    <span class="grow"><${PersonName} person=${account} />${account.server && html`<small>On <bdi>${safeName(account.server)}</bdi></small>`}</span>
    ${isAdmin.value && html`<${Button} onClick=${() => openLinkFor(account)}>Sign-in link<//>`}
    ${canRemove(account) && html`<${Button} onClick=${() => removeAccount(account).then(accounts.reload)}>Remove<//>`}
  </li>`;
  const form = html`<form class="stack" onSubmit=${onSubmit(add)} onInput=${clearError}>
    <${TextField} label="Colleague’s name" required autofocus value=${name} onValue=${setName} />
    <${NickField} value=${nick} onValue=${setNick} />
    <${ErrorMessage} text=${error} />
    <div class="dialog-actions"><${Button} type="submit" variant="primary">Add colleague<//></div>
  </form>`;
  return html`<${Dialog} title="Browser-only people" onClose=${onClose}>
    <div class="dialog-body stack">
      <p>They install nothing, and chat from a phone or computer through ${server ? "a server" : "this computer while it is on"}.</p>
      <${Note} icon="warning" isWarning>
        Their messages are stored ${server ? "there, so whoever runs the server" : "here, so you"} can
        read them, including direct messages and private rooms. gossipchat tells them so.
      <//>
      ${canAddAccounts.value && html`<${HostChoice} legend="They connect through" value=${server} onValue=${setServer} />`}
      ${canAddAccounts.value ? form : html`<p class="dim">Only admins can add people, on their primary device.</p>`}
      <${ErrorMessage} text=${accounts.error} />
      <ul class="item-list accounts">${accounts.value?.map(row)}</ul>
    </div>
  <//>`;
}

/** @param {AccountInfo} account */
function canRemove({ id }) {
  const person = people.get(id);
  return person !== undefined && canManage(person);
}

/** @param {{id: string, nick: string}} account */
async function removeAccount({ id, nick }) {
  const isConfirmed = await confirmAction({
    title: html`Remove <bdi>${safeName(nick)}</bdi>?`,
    body: "They will be signed out everywhere, and told why. This can’t be undone.",
    action: "Remove from team",
  });
  if (isConfirmed) await request("remove_account", { account: id }).catch(showError);
}

function PhoneAccess() {
  const access = useLoaded(() => request("web_access"));
  const { run, error } = useAction();
  if (!access.value) return null;
  const { is_open, is_fixed, url } = access.value;
  const toggle = () =>
    run(async () => access.setValue(await request("web_access", { open: !is_open })));
  return html`<${Checkbox} checked=${is_open} disabled=${is_fixed} onChange=${toggle}>
      <span>Allow phones to connect${is_open && html`<small>${url}</small>`}</span>
    <//>
    <${ErrorMessage} text=${error} />`;
}

/** @param {{settings: IrcSettingsInfo, onGenerate: () => void}} props */
function IrcSettings({ settings, onGenerate }) {
  const { host, port, tls, fingerprint, nick, username, password, is_local_only } = settings;
  const generate = html`<${Button} variant="primary" onClick=${onGenerate}>Generate a password<//>`;
  if (!port) return html`<p>${settings.text}</p><div class="dialog-actions">${generate}</div>`;
  const rows = [
    ["Server", html`${host}${is_local_only && html`<small>Only from the node’s computer</small>`}`],
    ["Port", port],
    ["TLS", tls ? "On" : "Off"],
    ["Fingerprint", fingerprint],
    ["Login method", "SASL PLAIN"],
    ["Nick", safeName(nick)],
    ["User name", safeName(username)],
    ["Password", password && html`<code>${password}</code><small>Shown only once</small>`],
  ];
  return html`<dl class="irc-settings">
      ${rows.map(([label, value]) => value && html`<dt>${label}</dt><dd>${value}</dd>`)}
    </dl>
    <div class="dialog-actions">
      <${CopyButton} text=${safeText(settings.text)} label="Copy with commands" />
      ${generate}
    </div>`;
}

/** List the user's sessions, and those of the accounts on their node. */
async function listSessions() {
  const sessions = await list("sessions");
  const accounts = runsNode.value ? await list("accounts") : [];
  for (const { id, server } of accounts) {
    if (!server) sessions.push(...(await list("sessions", { account: id })));
  }
  return sessions;
}

/** @param {SessionInfo} session */
function describeUse({ is_current, is_connected, is_expired, last_used }) {
  if (is_current) return "This browser";
  if (is_expired) return "Expired";
  return is_connected ? "Connected now" : `Last used: ${formatTime(last_used)}`;
}
