/** End a hosted device or its sessions, and link a computer to someone who has none. */

import { request } from "../api/client.js";
import { self } from "../state/people.js";
import { canSign } from "../state/team.js";
import { Button } from "../ui/button.js";
import { CopyButton, ErrorMessage, Note, useLoaded } from "../ui/controls.js";
import { confirmAction, Dialog } from "../ui/dialog.js";
import { safeName } from "../ui/format.js";
import { showError, showToast } from "../ui/toast.js";
import { html } from "../vendor/preact.js";

/** @import { PersonInfo } from "../api/schema.js" */

/** The user's hosted devices, as seen from their own computer. */
export function OwnHosting() {
  const person = self.value;
  if (!person?.host) return null;
  return html`<p>Your phones connect through <bdi>${safeName(person.host)}</bdi>.</p>
    <div class="dialog-actions">
      <${Button} onClick=${() => signOutHosted(person)}>Sign out all phones<//>
      ${canSign.value && html`<${Button} onClick=${endHosting}>Stop using this host<//>`}
    </div>`;
}

/** @param {{onClose: () => void}} props */
export function LinkComputerDialog({ onClose }) {
  const { value: invite, error } = useLoaded(() => request("link_computer"));
  const ticket = html`<div class="ticket">
    <p class="secret invite-code">${invite?.code}</p>
    <${CopyButton} variant="primary" text=${invite?.code} label="Copy code" />
  </div>`;
  return html`<${Dialog} title="Link a computer" onClose=${onClose}>
    <div class="dialog-body stack">
      <p>Start gossipchat on your computer, choose <b>Link this device</b> and paste this code.</p>
      ${invite && ticket}
      <${Note}>
        The computer then shows an ID. Tell it to an admin, who has to approve the computer within a
        day. It gets your name and your messages, and becomes your primary device.
      <//>
      <${ErrorMessage} text=${error} />
    </div>
  <//>`;
}

/** @param {PersonInfo} person */
export async function approveComputer({ id }) {
  try {
    const { nick, device, check } = await request("approve_computer", { account: id });
    const name = html`<bdi>${safeName(nick)}</bdi>`;
    const isConfirmed = await confirmAction({
      title: html`Approve ${name}’s computer?`,
      body: html`It will get all of their conversations. Approve it only if ${name} has told you, in
        person or on a call, that its ID is <b>${check}</b>.`,
      action: "Approve",
      variant: "primary",
    });
    if (isConfirmed) await request("approve_computer", { account: id, device });
  } catch (error) {
    showError(error);
  }
}

/** @param {PersonInfo} person */
export async function signOutHosted({ id, nick }) {
  const isConfirmed = await confirmAction({
    title: html`Sign out <bdi>${safeName(nick)}</bdi>’s phones?`,
    body: "Every browser and IRC client that connects through the host will have to sign in again.",
    action: "Sign out",
  });
  if (!isConfirmed) return;
  await request("sign_out_hosted", { account: id }).then(() => showToast("Signed out."), showError);
}

async function endHosting() {
  const isConfirmed = await confirmAction({
    title: "Stop using this host?",
    body: "Your phones will be signed out, and your host will erase your keys.",
    action: "Sign out and erase keys",
  });
  if (!isConfirmed) return;
  await request("end_hosting").then(({ unconfirmed }) => {
    const isErased = unconfirmed.length === 0;
    showToast(
      isErased ? "Your keys have been erased." : "Your host will erase your keys when it is back.",
    );
  }, showError);
}
