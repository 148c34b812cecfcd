/** Sign in a phone with a one-time link, for the user or for an account on their node. */

import { list, request } from "../api/client.js";
import { runsNode } from "../state/team.js";
import { Button } from "../ui/button.js";
import { Dialog } from "../ui/dialog.js";
import { safeName } from "../ui/format.js";
import { Icon } from "../ui/icons.js";
import { html, useRef } from "../vendor/preact.js";
import {
  CopyButton,
  ErrorMessage,
  Note,
  QrCode,
  useAction,
  useInitialFocus,
  useLoaded,
} from "./controls.js";

/** @import { SignInLink } from "../api/schema.js" */

/** The node does not stream its sessions, so they are polled while a link is on the screen. */
const POLL_INTERVAL_MS = 1500;

/** @param {{account?: {id: string, nick: string}, onClose: () => void}} props */
export function PhoneDialog({ account, onClose }) {
  const { run, error } = useAction();

  /** @param {boolean} mayOpen Whether to open the port if it is closed. */
  async function createLink(mayOpen) {
    if (runsNode.value) {
      if (!mayOpen && !(await request("web_access")).is_open) return { link: null };
      // This also updates the address, in case the computer has moved to another network.
      await request("web_access", { open: true });
    }
    return { link: await request("link", { account: account?.id }) };
  }

  const state = useLoaded(() => createLink(false));
  const allow = () => run(async () => state.setValue(await createLink(true)));
  const link = state.value?.link;
  const title = account
    ? html`Sign-in link for <bdi>${safeName(account.nick)}</bdi>`
    : "Sign in on a phone";
  return html`<${Dialog} title=${title} class="phone-sign-in" onClose=${onClose}>
    <div class="dialog-body stack">
      ${link && html`<${LinkOrOutcome} link=${link} accountId=${account?.id} onClose=${onClose} />`}
      ${link === null && html`<${Consent} onAllow=${allow} onCancel=${onClose} />`}
      <${ErrorMessage} text=${error ?? state.error} />
    </div>
  <//>`;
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
    <div class="dialog-actions">
      <${Button} onClick=${onCancel}>Cancel<//>
      <${Button} variant="primary" onClick=${onAllow}>Allow phones to connect<//>
    </div>`;
}

/**
 * Show a link until a new browser has signed in.
 *
 * @param {{link: SignInLink, accountId?: string, onClose: () => void}} props
 */
function LinkOrOutcome({ link, accountId, onClose }) {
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
    : html`<${LinkTicket} link=${link} />`;
}

/** @param {{label: string, onClose: () => void}} props */
function SignedIn({ label, onClose }) {
  return html`<div ref=${useInitialFocus()} class="ticket empty">
    <span class="tile"><${Icon} name="check" /></span>
    <p role="status"><b>${safeName(label)}</b> is signed in. It works while this computer is on.</p>
    <${Button} variant="primary" onClick=${onClose}>Done<//>
  </div>`;
}

/** @param {{link: SignInLink}} props */
function LinkTicket({ link }) {
  const ref = useInitialFocus();
  const certificate = html`<${Note} icon="shield">
    The phone will warn that the connection isn’t private, because this computer signs its own
    certificate. Check that the SHA-256 fingerprint is as below, and continue.
    <span class="secret fingerprint">${link.fingerprint}</span>
  <//>`;
  return html`<p>Scan this code with the phone’s camera.</p>
    <div ref=${ref} class="ticket">
      <${QrCode} rows=${link.qr} label="QR code of the sign-in link" />
      <p class="secret sign-in-link">${link.url}</p>
      <p class="row small dim"><${Icon} name="clock" />Single use · expires in an hour</p>
      <${CopyButton} text=${link.url} label="Copy link" />
    </div>
    <p>In the installed app, enter this code instead: <span class="secret sign-in-code">${link.url.split("#")[1]}</span></p>
    ${link.fingerprint && certificate}`;
}
