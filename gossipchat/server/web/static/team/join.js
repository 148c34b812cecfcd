/** Join a team, or link this device, with an invite code. */

import { follow, request } from "../api/client.js";
import { RequestError, withoutShellHints } from "../api/connection.js";
import { self } from "../state/people.js";
import { teamName } from "../state/team.js";
import { Button } from "../ui/button.js";
import { ErrorMessage, Note, useInitialFocus } from "../ui/controls.js";
import { confirmAction, Dialog } from "../ui/dialog.js";
import { TextField } from "../ui/text-field.js";
import { errorText } from "../ui/toast.js";
import { html, useEffect, useRef, useState } from "../vendor/preact.js";
import { NickField, requireText } from "./name-fields.js";
import { suggestNick } from "./names.js";

/** @import { JoinProgress } from "../api/schema.js" */

/**
 * The form for an invite code. On success the node restarts, and the page reloads by itself.
 *
 * @param {object} props
 * @param {string} props.code
 * @param {(code: string) => void} props.onCode
 * @param {string} props.name The user's name, from which a nick is suggested.
 * @param {(name: string) => void} [props.onName]
 * @param {boolean} [props.expectsDevice] Whether the user means to link a device, and so has
 *   not been asked who they are.
 * @param {string} [props.defaultNick]
 * @param {string} props.cancelLabel
 * @param {() => void} props.onCancel
 */
export function JoinForm(props) {
  const { code, onCode, name, onName, expectsDevice, defaultNick, cancelLabel, onCancel } = props;
  const [isNewcomer, setNewcomer] = useState(!expectsDevice);
  const [typedNick, setNick] = useState(/** @type {string | null} */ (null));
  const nick = typedNick ?? defaultNick ?? suggestNick(name);
  const asksName = expectsDevice && isNewcomer;
  const [progress, setProgress] = useState(/** @type {JoinProgress | null} */ (null));
  const [error, setError] = useState(/** @type {string | null} */ (null));
  const stopJoining = useRef(() => {});
  const form = useInitialFocus();

  useEffect(() => () => stopJoining.current(), []);

  /** Ask the inviter what the code does, and use it only if the user agrees to that. */
  async function preview() {
    const effect = await accept({ preview: true });
    if (effect?.stage !== "preview") return;
    setProgress(null);
    if (!effect.is_for_device && !isNewcomer) {
      setNewcomer(true);
      return;
    }
    const identity = effect.is_for_device ? {} : await introduce();
    if (await confirmEffect(effect)) accept({ expect: effect.text, ...identity });
  }

  /** Save the name that the node takes into the team, and return the nick to ask for. */
  async function introduce() {
    if (asksName) await request("nick", { name: requireText(name, "your name") });
    return { nick: requireText(nick, "a nick") };
  }

  /**
   * Send the code to the node and show its progress. Return the last update, or null on failure.
   *
   * @param {{preview?: boolean, expect?: string, nick?: string, leave_team?: boolean}} options
   * @returns {Promise<JoinProgress | null>}
   */
  async function accept(options) {
    setError(null);
    setProgress({ stage: "connecting", text: "Connecting…", is_for_device: false });
    let last = /** @type {JoinProgress | null} */ (null);
    const stream = follow("accept", { code, ...options }, (update) => {
      last = update;
      if (update.stage !== "preview") setProgress(update);
    });
    stopJoining.current = stream.stop;
    try {
      await stream.done;
      return last;
    } catch (failure) {
      if (last?.stage === "joined") return last; // The restart has closed the connection.
      setProgress(null);
      const needsConfirmation =
        failure instanceof RequestError && failure.kind === "confirmation_needed";
      if (!needsConfirmation) setError(errorText(failure));
      else if (await confirmLeaving()) return accept({ ...options, leave_team: true });
      return null;
    }
  }

  /** @param {Event} event */
  function submit(event) {
    event.preventDefault();
    if (!progress) preview().catch((failure) => setError(errorText(failure)));
  }

  function cancel() {
    stopJoining.current();
    if (progress) setProgress(null);
    else onCancel();
  }

  return html`<form ref=${form} class="stack" onSubmit=${submit} onInput=${() => setError(null)}>
    <${TextField}
      label="Invite code"
      required
      spellcheck=${false}
      autocapitalize="off"
      readOnly=${progress !== null}
      placeholder="Paste the code here"
      value=${code}
      onValue=${onCode}
    />
    ${asksName && html`<${Newcomer} name=${name} onName=${onName} readOnly=${progress !== null} />`}
    ${isNewcomer && html`<${NickField} readOnly=${progress !== null} value=${nick} onValue=${setNick} />`}
    <${ErrorMessage} text=${error} />
    <${Progress} text=${progress && errorText(withoutShellHints(progress.text))} />
    <div class="dialog-actions">
      <${Button} disabled=${progress?.stage === "joined"} onClick=${cancel}>
        ${progress ? "Cancel" : cancelLabel}
      <//>
      <${Button} type="submit" variant="primary" aria-disabled=${progress !== null}>Continue<//>
    </div>
  </form>`;
}

/** @param {{name: string, onName: (name: string) => void, readOnly: boolean}} props */
function Newcomer({ name, onName, readOnly }) {
  return html`<div ref=${useInitialFocus()} class="stack">
    <div role="status"><${Note}>
      This code adds a new person to the team. If you are in it already, get a code from <b>Link another device</b> instead.
    <//></div>
    <${TextField} label="Your name" autocomplete="name" readOnly=${readOnly} value=${name} onValue=${onName} />
  </div>`;
}

/** @param {{onClose: () => void}} props */
export function JoinDialog({ onClose }) {
  const [code, setCode] = useState("");
  return html`<${Dialog} title="Join another team" onClose=${onClose}>
    <div class="dialog-body">
      <${JoinForm} code=${code} onCode=${setCode} name="" defaultNick=${self.value?.handle} cancelLabel="Cancel" onCancel=${onClose} />
    </div>
  <//>`;
}

/**
 * A spinner with a text. The element is always present, so that screen readers announce changes.
 *
 * @param {{text: string | null}} props
 */
export function Progress({ text }) {
  return html`<p class="progress" role="status">
    ${text && html`<span class="spinner" /><span>${text}</span>`}
  </p>`;
}

/** @param {JoinProgress} effect */
function confirmEffect({ text, is_for_device: isForDevice }) {
  return confirmAction({
    title: isForDevice ? "Link this device?" : "Join as a new person?",
    body: text,
    action: isForDevice ? "Link device" : "Join team",
    variant: isForDevice ? "danger" : "primary",
  });
}

function confirmLeaving() {
  return confirmAction({
    title: `Leave ${teamName.value}?`,
    body: `A device can be in only one team. This team’s messages will no longer be shown here,
      but they stay on this computer’s disk.`,
    action: "Leave and join",
  });
}
