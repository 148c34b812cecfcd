/** Create, list and cancel invites, for a new person or for another device of the user's. */

import { list, request } from "../api/client.js";
import { RequestError } from "../api/connection.js";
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
import { Dialog } from "../ui/dialog.js";
import { formatCount, formatTime, safeName } from "../ui/format.js";
import { Icon } from "../ui/icons.js";
import { html, useEffect, useLayoutEffect, useRef, useState } from "../vendor/preact.js";

/** @import { InviteCode, InviteInfo } from "../api/schema.js" */

const LOCAL_CODE =
  "Works only on this network. To invite someone elsewhere, add a server to the team.";

const LOOPBACK_CODE =
  "Works only on this computer, because gossipchat is not listening on the network.";

const OUTCOMES = {
  open: "",
  used: "The code has been used, and no longer works.",
  revoked: "The invite has been canceled, and its code no longer works.",
  expired: "The code has expired.",
};

/** The node does not stream its invites, so they are polled while they are on the screen. */
const POLL_INTERVAL_MS = 1500;

/**
 * The newest invite's code, and a list of the other open invites.
 *
 * @param {{isForDevice?: boolean, createsAtOnce?: boolean}} props
 */
export function Invites({ isForDevice = false, createsAtOnce = false }) {
  const [invite, setInvite] = useState(/** @type {InviteCode | null} */ (null));
  const [outOfDate, setOutOfDate] = useState("");
  const invites = useLoaded(() => list("invites", { closed: true }), POLL_INTERVAL_MS);
  const { run, error, isBusy } = useAction();

  const create = () =>
    run(async () => {
      try {
        const created = await request("invite", {
          device: isForDevice,
          out_of_date: outOfDate !== "",
        });
        await invites.reload();
        setInvite(created);
        setOutOfDate("");
      } catch (failure) {
        if (!(failure instanceof RequestError) || failure.kind !== "confirmation_needed")
          throw failure;
        setOutOfDate(failure.message);
      }
    });

  /** @param {string} id */
  const cancel = (id) =>
    run(async () => {
      await request("revoke_invite", { invite: id });
      if (id === invite?.id) setInvite(null);
      await invites.reload();
    });

  useEffect(() => {
    if (createsAtOnce) create();
  }, []);

  const all = invites.value ?? [];
  // A node that was restored from a backup may not know the invite.
  const state = invite && (all.find(({ id }) => id === invite.id)?.state ?? "revoked");
  const isOpen = state === "open";
  const others = all.filter(
    (each) => each.state === "open" && each.id !== invite?.id && each.is_for_device === isForDevice,
  );
  const outcome = state && OUTCOMES[state];
  const offerRef = useRef(/** @type {HTMLElement | null} */ (null));

  // A code can be used up at any moment, which removes its buttons.
  useLayoutEffect(() => {
    const isFocusLost = document.activeElement === document.body;
    if (!isOpen && isFocusLost) offerRef.current?.querySelector("button")?.focus();
  }, [isOpen]);

  const status =
    isBusy && isForDevice
      ? "Checking for changes to the team…"
      : outcome || "Each code works only once.";
  const label = outcome ? "Create another code" : "Create invite code";
  const offer = html`<div ref=${offerRef} class="ticket empty">
    <span class="tile"><${Icon} name=${state === "used" ? "check" : "ticket"} /></span>
    <p class="dim" role="status">${status}</p>
    <${Button} variant=${outOfDate ? "danger" : "primary"} onClick=${create}>${outOfDate ? "Go ahead without catching up" : label}<//>
  </div>`;
  return html`
    ${outOfDate && html`<div class="out-of-date" role="alert"><${Note} icon="warning" isWarning>${safeName(outOfDate)}<//></div>`}
    ${invite && isOpen ? html`<${Ticket} invite=${invite} onCancel=${() => cancel(invite.id)} />` : offer}
    ${isOpen && !isForDevice && html`<${Button} onClick=${create}>Invite another person<//>`}
    <${ErrorMessage} text=${error} />
    ${others.length > 0 && !isBusy && html`<${OpenInvites} invites=${others} onCancel=${cancel} />`}
  `;
}

/** @param {{onClose: () => void}} props */
export function LinkDeviceDialog({ onClose }) {
  return html`<${Dialog} title="Link another device" onClose=${onClose}>
    <div class="dialog-body stack">
      <p>
        Start gossipchat on your other computer, choose <b>Link this device</b> and paste this code.
        Keep it to yourself: whoever uses it can read your messages and write as you.
      </p>
      <${Invites} isForDevice createsAtOnce />
    </div>
  <//>`;
}

/** @param {{invite: InviteCode, onCancel: () => void}} props */
function Ticket({ invite, onCancel }) {
  const ref = useInitialFocus();
  return html`<div ref=${ref} class="ticket">
      <${QrCode} rows=${invite.qr} label="QR code of the invite" />
      <p class="secret invite-code">${invite.code}</p>
      <p class="row small dim"><${Icon} name="clock" />Single use · ${describeExpiry(invite)}</p>
      <div class="row">
        <${CopyButton} variant="primary" class="grow" text=${invite.code} label="Copy code" />
        <${Button} onClick=${onCancel}>Cancel invite<//>
      </div>
    </div>
    <${Note}>
      ${describeReach(invite)} Keep this computer on until the code is used.
    <//>`;
}

/** @param {{invites: InviteInfo[], onCancel: (id: string) => void}} props */
function OpenInvites({ invites, onCancel }) {
  const row = (/** @type {InviteInfo} */ invite) => html`<li key=${invite.id}>
    <span class="grow">
      Created ${formatTime(invite.created)}<small>${describeExpiry(invite)}</small>
    </span>
    <${Button} onClick=${() => onCancel(invite.id)}>Cancel<//>
  </li>`;
  return html`<div class="open-invites">
    <h4 class="small dim">Open invites</h4>
    <ul class="item-list">${invites.map(row)}</ul>
  </div>`;
}

/** @param {InviteCode} invite */
function describeReach({ is_local, is_loopback }) {
  if (is_loopback) return LOOPBACK_CODE;
  return is_local ? LOCAL_CODE : "";
}

/** @param {{expires: string}} invite */
function describeExpiry({ expires }) {
  const minutes = Math.max(1, Math.round((Date.parse(expires) - Date.now()) / 60_000));
  if (minutes < 120) return `expires in ${formatCount(minutes, "minute")}`;
  const hours = Math.round(minutes / 60);
  return `expires in ${hours < 48 ? `${hours} hours` : `${Math.round(hours / 24)} days`}`;
}
