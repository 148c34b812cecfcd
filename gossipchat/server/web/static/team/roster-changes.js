/** Change the roster: removals, roles, primary devices and the ownership. */

import { request } from "../api/client.js";
import { RequestError } from "../api/connection.js";
import { deviceName } from "../network/state.js";
import { isPhoneOnly } from "../state/people.js";
import { isAdmin } from "../state/team.js";
import { PersonName } from "../ui/avatar.js";
import { Button } from "../ui/button.js";
import { Checkbox, ErrorMessage, Note, useAction } from "../ui/controls.js";
import { Dialog, openDialog } from "../ui/dialog.js";
import { formatCount, formatTime, formatTimeInput, safeName } from "../ui/format.js";
import { TextField } from "../ui/text-field.js";
import { showError, showToast } from "../ui/toast.js";
import { html, useId, useRef, useState } from "../vendor/preact.js";

/** @import { DeviceInfo, HiddenCount, PersonInfo, RosterChangeInfo, RosterReview, ServerInfo, WebhookInfo } from "../api/schema.js" */

const HOUR_MS = 3600_000;

/** @typedef {{keep?: string[], recovery_key?: string, preview?: boolean, keep_sign_ins?: boolean, out_of_date?: boolean}} Answers */

/**
 * @typedef {object} RosterChange
 * @property {unknown} title
 * @property {unknown} explanation
 * @property {string} action The label of the button that makes the change.
 * @property {boolean} [isDanger]
 * @property {boolean} [needsRecoveryKey]
 * @property {boolean} [isRemoval] A removal is previewed before it is confirmed.
 * @property {{user: string, device?: string}} [author] Whose recent messages an admin can hide.
 * @property {(answers: Answers) => Promise<RosterReview>} send
 */

/** @param {PersonInfo} person */
export function removePerson(person) {
  const outcome = isPhoneOnly(person)
    ? "will be signed out, and can no longer read any messages. They can return only as a new person."
    : "will stop getting new messages on all devices, and keeps the ones already received. They’ll need a new invite to rejoin.";
  propose({
    title: html`Remove ${nickOf(person)} from the team?`,
    explanation: html`<b><${PersonName} person=${person} /></b> ${outcome}`,
    action: "Remove",
    isDanger: true,
    isRemoval: true,
    author: { user: person.id },
    send: (answers) => request("remove", { user: person.id, ...answers }),
  });
}

/** @param {ServerInfo} server */
export function removeServer(server) {
  propose({
    title: html`Remove the server <bdi>${safeName(server.name)}</bdi>?`,
    explanation: `It will stop relaying and getting new messages. To replace a server that still
      works, add the new one first.`,
    action: "Remove",
    isDanger: true,
    isRemoval: true,
    send: (answers) => request("remove", { user: server.id, server: true, ...answers }),
  });
}

/** @param {PersonInfo} person Someone who is no longer in the team. */
export function hideMessages(person) {
  openDialog(HideDialog, { person });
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
    isRemoval: true,
    author: { user: person.id, device: device.id },
    needsRecoveryKey: person.role === "owner" && device.is_primary,
    send: (answers) => request("remove", { user: person.id, device: device.id, ...answers }),
  });
}

/**
 * @param {PersonInfo} person
 * @param {"admin" | "member"} role
 */
export function changeRole(person, role) {
  const isPromotion = role === "admin";
  propose({
    title: html`Make ${nickOf(person)} ${isPromotion ? "an admin" : "a member"}?`,
    explanation: isPromotion
      ? "Admins can invite people and remove members."
      : "They will no longer be able to invite or remove people. Any webhooks that they added keep working, and are listed in their rooms’ settings.",
    action: isPromotion ? "Make admin" : "Make member",
    send: ({ keep, out_of_date }) => request("role", { user: person.id, role, keep, out_of_date }),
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
    send: ({ keep, recovery_key, out_of_date }) =>
      request("primary_device", {
        user: person.id,
        device: device.id,
        keep,
        recovery_key,
        out_of_date,
      }),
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
    send: ({ keep, recovery_key = "", out_of_date }) =>
      request("owner", { user: person.id, keep, recovery_key, out_of_date }),
  });
}

/** @param {RosterChangeInfo} change */
export function repeatChange(change) {
  propose({
    title: "Repeat this change?",
    explanation: safeName(change.text),
    action: "Repeat",
    send: ({ keep, out_of_date }) =>
      request("repeat_change", { change: change.id, keep, out_of_date }),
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
  const { title, explanation, action, isDanger, needsRecoveryKey } = props;
  const { isRemoval, author, send, onClose } = props;
  const [recoveryKey, setRecoveryKey] = useState("");
  const [since, setSince] = useState(/** @type {string | null} */ (null));
  const [toHide, setToHide] = useState(/** @type {HiddenCount | null} */ (null));
  const [review, setReview] = useState(/** @type {RosterReview | null} */ (null));
  const [approved, setApproved] = useState(/** @type {string[]} */ ([]));
  const [keepsSignIns, setKeepsSignIns] = useState(false);
  const [toRevoke, setToRevoke] = useState(/** @type {string[]} */ ([]));
  const [outOfDate, setOutOfDate] = useState("");
  const [acceptsLoss, setAcceptsLoss] = useState(false);
  // Counts the user's edits, so that the response to an earlier state of the form is ignored.
  const version = useRef(0);
  const { onSubmit, error, isBusy } = useAction();

  /** @param {Answers} answers */
  async function ask(answers) {
    const asked = version.current;
    const result = await send({
      recovery_key: needsRecoveryKey ? recoveryKey : undefined,
      keep_sign_ins: keepsSignIns,
      out_of_date: outOfDate !== "" && acceptsLoss,
      ...answers,
    }).catch(askAboutLoss);
    if (!result) return;
    const hiding = author && since && { ...author, since: new Date(since).toISOString() };
    if (result.is_done) {
      onClose();
      // This follows the removal, after which no further messages can arrive.
      if (hiding) request("hide_from", hiding).then(reportHidden, showError);
      for (const webhook of toRevoke) request("remove_webhook", { webhook }).catch(showError);
      return;
    }
    const counted = hiding ? await request("hide_from", { ...hiding, preview: true }) : null;
    if (asked !== version.current) return;
    if (answers.preview) setOutOfDate(result.out_of_date);
    setReview(result);
    setToHide(counted);
    setApproved(answers.keep ?? result.changes.map(({ id }) => id));
  }

  /** @param {unknown} failure */
  function askAboutLoss(failure) {
    if (!(failure instanceof RequestError) || failure.kind !== "confirmation_needed") throw failure;
    setOutOfDate(failure.message);
  }

  /** @param {string | null} value */
  function changeSince(value) {
    version.current += 1;
    setSince(value);
    setReview(null);
  }

  /** @param {string[]} keep */
  function changeApproved(keep) {
    version.current += 1;
    setApproved(keep);
    // The list of affected people depends on which changes the user approves.
    if (isRemoval) ask({ keep, preview: true }).catch(showError);
  }

  const submit = () => ask(review ? { keep: approved } : { preview: isRemoval });
  const firstStep = isRemoval ? "Continue" : action;
  const isDestructive = isDanger && (review || !isRemoval);
  return html`<${Dialog} title=${title} class="roster-change" onClose=${onClose}>
    <form class="dialog-body stack" onSubmit=${onSubmit(submit)}>
      <p>${explanation}</p>
      ${needsRecoveryKey && html`<${RecoveryKeyField} value=${recoveryKey} onValue=${setRecoveryKey} />`}
      ${author && isAdmin.value && html`<${HideOffer} value=${since} onValue=${changeSince} />`}
      ${review && toHide && html`<${ToHide} ...${toHide} />`}
      ${review && html`<${Review} review=${review} approved=${approved} onApproved=${changeApproved} />`}
      ${review?.sign_ins && html`<${SignIns} text=${review.sign_ins} value=${keepsSignIns} onValue=${setKeepsSignIns} />`}
      ${review && html`<${Webhooks} webhooks=${review.webhooks} value=${toRevoke} onValue=${setToRevoke} />`}
      ${isBusy && isRemoval && !review && html`<p class="small dim" role="status">Checking that this computer is up to date…</p>`}
      ${outOfDate && html`<${OutOfDate} text=${outOfDate} value=${acceptsLoss} onValue=${setAcceptsLoss} />`}
      <${ErrorMessage} text=${error} />
      <div class="dialog-actions">
        <${Button} autofocus=${!needsRecoveryKey} onClick=${onClose}>Cancel<//>
        <${Button} type="submit" variant=${isDestructive ? "danger" : "primary"}>
          ${review ? `Confirm and ${action.toLowerCase()}` : firstStep}
        <//>
      </div>
    </form>
  <//>`;
}

/** @param {{person: PersonInfo, onClose: () => void}} props */
function HideDialog({ person, onClose }) {
  const [since, setSince] = useState(anHourAgo());
  const [preview, setPreview] = useState(
    /** @type {(HiddenCount & {since: string}) | null} */ (null),
  );
  const { onSubmit, error } = useAction();
  const isCounted = preview?.since === since;

  async function submit() {
    const hiding = { user: person.id, since: new Date(since).toISOString() };
    if (isCounted) {
      reportHidden(await request("hide_from", hiding));
      onClose();
    } else {
      setPreview({ ...(await request("hide_from", { ...hiding, preview: true })), since });
    }
  }

  const title = html`Hide recent messages from ${nickOf(person)}?`;
  return html`<${Dialog} title=${title} class="roster-change" onClose=${onClose}>
    <form class="dialog-body stack" onSubmit=${onSubmit(submit)}>
      <${SinceField} value=${since} onValue=${setSince} />
      ${isCounted && html`<${ToHide} ...${preview} />`}
      <${ErrorMessage} text=${error} />
      <div class="dialog-actions">
        <${Button} autofocus onClick=${onClose}>Cancel<//>
        <${Button} type="submit" variant=${isCounted ? "danger" : "primary"}>
          ${isCounted ? "Confirm and hide" : "Continue"}
        <//>
      </div>
    </form>
  <//>`;
}

/** @param {{value: string | null, onValue: (value: string | null) => void}} props */
function HideOffer({ value, onValue }) {
  const toggle = () => onValue(value === null ? anHourAgo() : null);
  return html`<${Checkbox} checked=${value !== null} onChange=${toggle}>Also hide recent messages<//>
    ${value !== null && html`<${SinceField} value=${value} onValue=${onValue} />`}`;
}

/** @param {{value: string, onValue: (value: string) => void}} props */
function SinceField({ value, onValue }) {
  return html`<${TextField}
    label="Hide what was written or edited after"
    type="datetime-local"
    required
    max=${formatTimeInput(Date.now())}
    hint="What counts is when a message reached this device, not the date that it shows."
    value=${value}
    onValue=${onValue}
  />`;
}

/**
 * @param {object} props
 * @param {RosterReview} props.review
 * @param {string[]} props.approved
 * @param {(approved: string[]) => void} props.onApproved
 */
function Review({ review, approved, onApproved }) {
  /** @param {RosterChangeInfo} change */
  function checkbox({ id, text, details, arrived }) {
    const isApproved = approved.includes(id);
    const toggle = () =>
      onApproved(isApproved ? approved.filter((other) => other !== id) : [...approved, id]);
    return html`<${Checkbox} key=${id} checked=${isApproved} onChange=${toggle}>
      <span>
        <span class="change-text">${safeName(text)}</span>
        ${arrived && html`<small>${formatTime(arrived)}</small>`}
        <small>${safeName(details)}</small>
      </span>
    <//>`;
  }

  const changes = html`<fieldset class="review">
    <legend>Which of their changes to the team do you want to keep?</legend>
    <p class="small dim">
      Clear any that you don’t recognize. Clearing an invitation takes that person out of the team.
    </p>
    ${review.changes.length > 1 && html`<${Button} onClick=${() => onApproved([])}>Clear all<//>`}
    ${review.changes.map(checkbox)}
  </fieldset>`;
  const consequence = (/** @type {string} */ text) => html`<li>${safeName(text)}</li>`;
  const consequences = html`<section class="review consequences">
    <h3>Who is affected</h3>
    <ul class="plain-list">${review.consequences.map(consequence)}</ul>
  </section>`;
  return html`<div class="stack" role="alert">
    ${review.warning && html`<${Note} icon="warning" isWarning>${safeName(review.warning)}<//>`}
    ${review.changes.length > 0 && changes}
    ${review.consequences.length > 0 && consequences}
  </div>`;
}

/** @param {{text: string, value: boolean, onValue: (value: boolean) => void}} props */
function SignIns({ text, value, onValue }) {
  return html`<fieldset class="review">
    <legend>Phones and browsers</legend>
    <p class="small">${safeName(text)}</p>
    <${Checkbox} checked=${value} onChange=${() => onValue(!value)}>Keep the sign-ins<//>
  </fieldset>`;
}

/** @param {{text: string, value: boolean, onValue: (value: boolean) => void}} props */
function OutOfDate({ text, value, onValue }) {
  return html`<div class="stack out-of-date" role="alert">
    <${Note} icon="warning" isWarning>${safeName(text)}<//>
    <${Checkbox} required checked=${value} onChange=${() => onValue(!value)}>
      Go ahead without catching up
    <//>
  </div>`;
}

/** @param {{webhooks: WebhookInfo[], value: string[], onValue: (value: string[]) => void}} props */
function Webhooks({ webhooks, value, onValue }) {
  /** @param {WebhookInfo} webhook */
  function checkbox({ id, nick, room, node, created }) {
    const isChosen = value.includes(id);
    const toggle = () => onValue(isChosen ? value.filter((other) => other !== id) : [...value, id]);
    return html`<${Checkbox} key=${id} checked=${isChosen} onChange=${toggle}>
      <span>
        <span>Revoke ${safeName(nick)} in ${safeName(room ?? "a private room")}</span>
        <small>On ${safeName(node)}${created && `, added ${formatTime(created)}`}</small>
      </span>
    <//>`;
  }

  if (webhooks.length === 0) return null;
  return html`<fieldset class="review">
    <legend>Webhooks that this device added</legend>
    <p class="small">
      They keep working, and a thief may know their URLs. Revoking one stops its alerts.
    </p>
    ${webhooks.map(checkbox)}
  </fieldset>`;
}

/** @param {HiddenCount} props */
function ToHide({ count, dated_earlier: datedEarlier }) {
  const late = ` This includes ${formatCount(datedEarlier, "message")} with an earlier date that
    reached this device after that time.`;
  return html`<p class="to-hide" role="alert">
    <b>${formatCount(count, "message")}</b> in public rooms will be hidden for everyone.
    ${datedEarlier > 0 && late}
  </p>`;
}

/** @param {HiddenCount} hidden */
function reportHidden({ count }) {
  showToast(`Hid ${formatCount(count, "message")}`);
}

function anHourAgo() {
  return formatTimeInput(Date.now() - HOUR_MS);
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
