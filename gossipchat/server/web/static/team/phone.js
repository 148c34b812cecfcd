/** Sign in a phone with a one-time link, for the user or for someone who has no computer. */

import { greeting, list, request } from "../api/client.js";
import { RequestError } from "../api/connection.js";
import { people, self } from "../state/people.js";
import { runsNode } from "../state/team.js";
import { Button } from "../ui/button.js";
import {
  CopyButton,
  ErrorMessage,
  Note,
  QrCode,
  useAction,
  useInitialFocus,
  useLoaded,
} from "../ui/controls.js";
import { confirmAction, Dialog, DialogActions, openDialog } from "../ui/dialog.js";
import { formatClock, safeName } from "../ui/format.js";
import { Icon } from "../ui/icons.js";
import { html, useEffect, useRef, useState } from "../vendor/preact.js";
import { HostChoice, reachableServers } from "./host-choice.js";
import { sendOrAsk } from "./out-of-date.js";

/** @import { SignInLink } from "../api/schema.js" */

/** The node does not stream its sessions, so they are polled while a link is on the screen. */
const POLL_INTERVAL_MS = 1500;

/** See `LINK_LIFETIME_MS` in accounts.py. */
const LINK_LIFETIME_MS = 3600_000;

/** @param {{account?: {id: string, nick: string}, onClose: () => void}} props */
export function PhoneDialog({ account, onClose }) {
  const canChoose = !account && runsNode.value;
  const [server, setServer] = useState(() => (canChoose ? defaultServer() : null));
  const title = account
    ? html`Sign-in link for <bdi>${safeName(account.nick)}</bdi>`
    : "Sign in on a phone";
  return html`<${Dialog} title=${title} class="phone-sign-in" onClose=${onClose}>
    <div class="dialog-body stack">
      ${canChoose && html`<${HostChoice} legend="Connect through" value=${server} onValue=${setServer} />`}
      ${server ? html`<${HostedLink} key=${server} server=${server} onClose=${onClose} />` : html`<${DirectLink} account=${account} onClose=${onClose} />`}
    </div>
  <//>`;
}

/**
 * Show a sign-in link for someone else. The team can see that, so ask first.
 *
 * @param {{id: string, nick: string}} account
 */
export async function openLinkFor(account) {
  const question = {
    title: html`Create a link for <bdi>${safeName(account.nick)}</bdi>?`,
    body: "Whoever opens it can read their messages. Unless it is their first link, their profile and their direct conversations say that they were given another.",
    action: "Create link",
  };
  if (await confirmAction(question)) openDialog(PhoneDialog, { account });
}

/** Prefer a server that already has the user's keys. */
function defaultServer() {
  const servers = reachableServers();
  const hosts = self.value?.devices.map(({ host }) => host) ?? [];
  return (servers.find(({ device }) => hosts.includes(device)) ?? servers[0])?.id ?? null;
}

/**
 * Sign in at a server that hosts a device for the user, once they have agreed to that.
 *
 * @param {{server: string, onClose: () => void}} props
 */
function HostedLink({ server, onClose }) {
  const { run, error, isBusy } = useAction();

  async function load() {
    try {
      return { result: await request("phone", { server }), terms: "" };
    } catch (failure) {
      if (!(failure instanceof RequestError) || failure.kind !== "confirmation_needed")
        throw failure;
      return { result: null, terms: failure.message };
    }
  }

  const state = useLoaded(load);
  const { result, terms } = state.value ?? {};
  const agree = () =>
    run(async () => {
      const linked = await sendOrAsk((out_of_date) =>
        request("phone", { server, agree: true, out_of_date }),
      );
      if (linked) state.setValue({ result: linked, terms: "" });
    });
  const consent = html`<${Note} icon="warning" isWarning>${safeName(terms ?? "")}<//>
    <${DialogActions} onCancel=${onClose} onClick=${agree}>Agree and continue<//>`;
  const outcome = result?.has_history
    ? "The phone works while this computer is off."
    : "Leave this computer on for a few minutes, until your earlier messages are there.";
  return html`${terms && consent}
    ${(isBusy || !(state.value || state.error)) && html`<p class="dim" role="status">Contacting the server…</p>`}
    ${result && html`<${LinkTicket} key=${result.link.url} link=${result.link} onRenew=${state.reload} /><${Note}>${outcome}<//>`}
    <${ErrorMessage} text=${error ?? state.error} />`;
}

/** @param {{account?: {id: string, server?: string | null}, onClose: () => void}} props */
function DirectLink({ account, onClose }) {
  const { run, error } = useAction();
  const host = account && people.get(account.id)?.devices[0]?.host;
  const isElsewhere = Boolean(account?.server || (host && host !== greeting.value?.id));

  /** @param {boolean} mayOpen Whether to open the port if it is closed. */
  async function createLink(mayOpen) {
    if (runsNode.value && !isElsewhere) {
      if (!mayOpen && !(await request("web_access")).is_open) return { link: null };
      // This also updates the address, in case the computer has moved to another network.
      await request("web_access", { open: true });
    }
    return { link: await request("link", { account: account?.id }) };
  }

  const state = useLoaded(() => createLink(false));
  const allow = () => run(async () => state.setValue(await createLink(true)));
  const link = state.value?.link;
  const ticket = isElsewhere
    ? html`<${LinkTicket} key=${link?.url} link=${link} onRenew=${allow} />`
    : html`<${LinkOrOutcome} link=${link} onRenew=${allow} accountId=${account?.id} onClose=${onClose} />`;
  return html`${link && ticket}
    ${link === null && html`<${Consent} onAllow=${allow} onCancel=${onClose} />`}
    <${ErrorMessage} text=${error ?? state.error} />`;
}

/** @param {{onAllow: () => void, onCancel: () => void}} props */
function Consent({ onAllow, onCancel }) {
  return html`<p>
      A phone uses gossipchat through this computer, so both must be on the same network. There is
      no app to install.
    </p>
    <p>
      Other devices on your network will be able to reach the sign-in page over HTTPS. Only a browser
      with one of your links gets further. You can turn this off under <b>Sessions</b>.
    </p>
    <${DialogActions} onCancel=${onCancel} onClick=${onAllow}>Allow phones to connect<//>`;
}

/**
 * Show a link until a new browser has signed in.
 *
 * @param {{link: SignInLink, onRenew: () => void, accountId?: string, onClose: () => void}} props
 */
function LinkOrOutcome({ link, onRenew, accountId, onClose }) {
  const sessions = useLoaded(
    () => list("sessions", { account: accountId }),
    POLL_INTERVAL_MS,
  ).value;
  const knownIds = useRef(/** @type {string[] | undefined} */ (undefined));
  knownIds.current ??= sessions?.map(({ id }) => id);
  const added = sessions?.find(
    ({ id, kind }) => kind === "browser" && !knownIds.current?.includes(id),
  );
  return added
    ? html`<${SignedIn} label=${added.label} onClose=${onClose} />`
    : html`<${LinkTicket} key=${link.url} link=${link} onRenew=${onRenew} />`;
}

/** @param {{label: string, onClose: () => void}} props */
function SignedIn({ label, onClose }) {
  return html`<div ref=${useInitialFocus()} class="ticket empty">
    <span class="tile"><${Icon} name="check" /></span>
    <p role="status"><b>${safeName(label)}</b> is signed in.${runsNode.value && " It works while this computer is on."}</p>
    <${Button} variant="primary" onClick=${onClose}>Done<//>
  </div>`;
}

/** @param {{link: SignInLink, onRenew: () => void}} props */
function LinkTicket({ link, onRenew }) {
  const ref = useInitialFocus();
  const [expiresAt] = useState(() => Date.now() + LINK_LIFETIME_MS);
  const [isExpired, setExpired] = useState(false);
  useEffect(() => {
    // A single timeout would not count the time for which the computer sleeps.
    const timer = setInterval(() => setExpired(Date.now() >= expiresAt), POLL_INTERVAL_MS);
    return () => clearInterval(timer);
  }, []);
  if (isExpired) {
    return html`<div class="ticket empty">
      <span class="tile"><${Icon} name="clock" /></span>
      <p class="dim" role="status">The link no longer works.</p>
      <${Button} variant="primary" onClick=${onRenew}>Create another link<//>
    </div>`;
  }
  const certificate = html`<${Note} icon="shield">
    The phone will warn that the connection isn’t private, because the host signs its own
    certificate. Check that the SHA-256 fingerprint is as below, and continue.
    <span class="secret fingerprint">${link.fingerprint}</span>
  <//>`;
  return html`<p>Scan this code with a phone’s camera, or open the link in any browser.</p>
    <div ref=${ref} class="ticket">
      <${QrCode} rows=${link.qr} label="QR code of the sign-in link" />
      <p class="secret sign-in-link">${link.url}</p>
      <p class="row small dim"><${Icon} name="clock" />Single use · expires at ${formatClock(expiresAt)}</p>
      <${CopyButton} text=${link.url} label="Copy link" />
    </div>
    <p>In the installed app, enter this code instead: <span class="secret sign-in-code">${link.url.split("#")[1]}</span></p>
    ${link.fingerprint && certificate}`;
}
