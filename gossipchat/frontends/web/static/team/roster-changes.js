/** Change the roster: removals, roles, primary devices and the ownership. */

import { request } from "../api/client.js";
import { deviceName } from "../network/state.js";
import { PersonName } from "../ui/avatar.js";
import { Button } from "../ui/button.js";
import { Dialog, openDialog } from "../ui/dialog.js";
import { safeName } from "../ui/format.js";
import { html, useId, useState } from "../vendor/preact.js";
import { ErrorMessage, Note, useAction } from "./controls.js";

/** @import { DeviceInfo, PersonInfo, RosterChangeInfo, RosterReview } from "../api/schema.js" */

/**
 * @typedef {object} RosterChange
 * @property {unknown} title
 * @property {unknown} explanation
 * @property {string} action The label of the button that makes the change.
 * @property {boolean} [isDanger]
 * @property {boolean} [needsRecoveryKey]
 * @property {(answers: {keep?: string[], recovery_key?: string}) => Promise<RosterReview>} send
 */

/** @param {PersonInfo} person */
export function removePerson(person) {
  propose({
    title: html`Remove ${nickOf(person)} from the team?`,
    explanation: html`<b><${PersonName} person=${person} /></b> will stop getting new messages on
      all devices, and keeps the ones already received. They’ll need a new invite to rejoin.`,
    action: "Remove",
    isDanger: true,
    send: (answers) => request("remove", { user: person.id, ...answers }),
  });
}

/**
 * @param {PersonInfo} person
 * @param {DeviceInfo} device
 */
export function removeDevice(person, device) {
  const successor = device.is_primary ? " Another device becomes the primary one." : "";
  propose({
    title: html`Remove ${deviceNameOf(device)}?`,
    explanation: `This device will stop getting new messages. It can be linked again.${successor}`,
    action: "Remove",
    isDanger: true,
    needsRecoveryKey: person.role === "owner" && device.is_primary,
    send: (answers) => request("remove", { user: person.id, device: device.id, ...answers }),
  });
}

/**
 * @param {PersonInfo} person
 * @param {"admin" | "member"} role
 */
export function changeRole(person, role) {
  const isAdmin = role === "admin";
  propose({
    title: html`Make ${nickOf(person)} ${isAdmin ? "an admin" : "a member"}?`,
    explanation: isAdmin
      ? "Admins can invite people and remove members."
      : "They will no longer be able to invite or remove people.",
    action: isAdmin ? "Make admin" : "Make member",
    send: ({ keep }) => request("role", { user: person.id, role, keep }),
  });
}

/**
 * @param {PersonInfo} person
 * @param {DeviceInfo} device
 */
export function makePrimary(person, device) {
  propose({
    title: html`Make ${deviceNameOf(device)} the primary device?`,
    explanation: "Only a person’s primary device can link other devices and change the team.",
    action: "Make primary",
    needsRecoveryKey: person.role === "owner",
    send: (answers) =>
      request("primary_device", { user: person.id, device: device.id, ...answers }),
  });
}

/** @param {PersonInfo} person */
export function makeOwner(person) {
  propose({
    title: html`Make ${nickOf(person)} the owner?`,
    explanation: `A team has one owner, who chooses the admins. Give the recovery key to the new
      owner, and delete all other copies.`,
    action: "Make owner",
    isDanger: true,
    needsRecoveryKey: true,
    send: ({ keep, recovery_key = "" }) =>
      request("owner", { user: person.id, keep, recovery_key }),
  });
}

/** @param {RosterChangeInfo} change */
export function repeatChange(change) {
  propose({
    title: "Repeat this change?",
    explanation: safeName(change.text),
    action: "Repeat",
    send: ({ keep }) => request("repeat_change", { change: change.id, keep }),
  });
}

/** @param {RosterChange} change */
function propose(change) {
  openDialog(RosterChangeDialog, change);
}

/**
 * Confirm a change. If earlier changes depend on the affected person's authority, the node lists
 * them instead of signing, and the user chooses which ones to keep before confirming again.
 *
 * @param {RosterChange & {onClose: () => void}} props
 */
function RosterChangeDialog(props) {
  const { title, explanation, action, isDanger, needsRecoveryKey, send, onClose } = props;
  const [recoveryKey, setRecoveryKey] = useState("");
  const [review, setReview] = useState(/** @type {RosterReview | null} */ (null));
  const [kept, setKept] = useState(/** @type {string[]} */ ([]));
  const { onSubmit, error } = useAction();

  async function submit() {
    const result = await send({
      keep: review ? kept : undefined,
      recovery_key: needsRecoveryKey ? recoveryKey : undefined,
    });
    if (result.is_done) {
      onClose();
      return;
    }
    setReview(result);
    setKept(result.changes.map(({ id }) => id));
  }

  return html`<${Dialog} title=${title} class="roster-change" onClose=${onClose}>
    <form class="dialog-body stack" onSubmit=${onSubmit(submit)}>
      <p>${explanation}</p>
      ${needsRecoveryKey && html`<${RecoveryKeyField} value=${recoveryKey} onValue=${setRecoveryKey} />`}
      ${review && html`<${Review} review=${review} kept=${kept} onKept=${setKept} />`}
      <${ErrorMessage} text=${error} />
      <div class="dialog-actions">
        <${Button} autofocus=${!needsRecoveryKey} onClick=${onClose}>Cancel<//>
        <${Button} type="submit" variant=${isDanger ? "danger" : "primary"}>
          ${review ? `Confirm and ${action.toLowerCase()}` : action}
        <//>
      </div>
    </form>
  <//>`;
}

/** @param {{review: RosterReview, kept: string[], onKept: (kept: string[]) => void}} props */
function Review({ review, kept, onKept }) {
  /** @param {RosterChangeInfo} change */
  function checkbox({ id, text }) {
    const isKept = kept.includes(id);
    const toggle = () => onKept(isKept ? kept.filter((other) => other !== id) : [...kept, id]);
    return html`<label class="check" key=${id}>
      <input type="checkbox" checked=${isKept} onChange=${toggle} /><span>${safeName(text)}</span>
    </label>`;
  }

  const changes = html`<fieldset class="review">
    <legend>Which earlier changes do you want to keep?</legend>
    <p class="small dim">
      Clear any that you don’t recognize. Clearing an invitation takes that person out of the team.
    </p>
    ${review.changes.length > 1 && html`<${Button} onClick=${() => onKept([])}>Clear all<//>`}
    ${review.changes.map(checkbox)}
  </fieldset>`;
  return html`<div class="stack" role="alert">
    ${review.warning && html`<${Note} icon="warning" isWarning>${safeName(review.warning)}<//>`}
    ${review.changes.length > 0 && changes}
  </div>`;
}

/** @param {{value: string, onValue: (value: string) => void}} props */
function RecoveryKeyField({ value, onValue }) {
  const id = useId();
  return html`<div class="field">
    <label for=${id}>Recovery key</label>
    <textarea
      id=${id}
      class="recovery-key"
      rows="3"
      required
      autofocus
      autocomplete="off"
      spellcheck=${false}
      placeholder="Paste the contents of recovery-key.txt"
      value=${value}
      onInput=${(/** @type {{currentTarget: HTMLTextAreaElement}} */ event) => onValue(event.currentTarget.value)}
    />
  </div>`;
}

/** @param {PersonInfo} person */
function nickOf({ nick }) {
  return html`<bdi>${safeName(nick)}</bdi>`;
}

/** @param {DeviceInfo} device */
function deviceNameOf(device) {
  return html`<bdi>${deviceName(device)}</bdi>`;
}
