/** Join a team, or link this device, with an invite code. */

import { follow } from "../api/client.js";
import { RequestError } from "../api/connection.js";
import { Button } from "../ui/button.js";
import { confirmAction, Dialog } from "../ui/dialog.js";
import { TextField } from "../ui/text-field.js";
import { errorText } from "../ui/toast.js";
import { html, useEffect, useRef, useState } from "../vendor/preact.js";
import { useInitialFocus } from "./controls.js";
import { teamName } from "./state.js";

/** @import { JoinProgress } from "../api/schema.js" */

/**
 * The form for an invite code. On success the node restarts, and the page reloads by itself.
 *
 * @param {{action: string, cancelLabel: string, onCancel: () => void}} props
 */
export function JoinForm({ action, cancelLabel, onCancel }) {
  const [code, setCode] = useState("");
  const [progress, setProgress] = useState(/** @type {JoinProgress | null} */ (null));
  const [error, setError] = useState(/** @type {string | null} */ (null));
  const stopJoining = useRef(() => {});
  const form = useInitialFocus();

  useEffect(() => () => stopJoining.current(), []);

  /** @param {boolean} mayLeaveTeam */
  async function join(mayLeaveTeam) {
    setError(null);
    setProgress({ stage: "connecting", text: "Connecting…" });
    let hasJoined = false;
    const stream = follow("accept", { code, leave_team: mayLeaveTeam }, (update) => {
      hasJoined = update.stage === "joined";
      setProgress(update);
    });
    stopJoining.current = stream.stop;
    try {
      await stream.done;
    } catch (failure) {
      if (hasJoined) return; // The restart has closed the connection.
      setProgress(null);
      const needsConfirmation =
        failure instanceof RequestError && failure.kind === "confirmation_needed";
      if (!needsConfirmation) setError(errorText(failure));
      else if (await confirmLeaving()) join(true);
    }
  }

  /** @param {Event} event */
  function submit(event) {
    event.preventDefault();
    if (!progress) join(false);
  }

  function cancel() {
    stopJoining.current();
    if (progress) setProgress(null);
    else onCancel();
  }

  return html`<form ref=${form} class="stack" onSubmit=${submit}>
    <${TextField}
      label="Invite code"
      required
      spellcheck=${false}
      autocapitalize="off"
      readOnly=${progress !== null}
      placeholder="Paste the code here"
      value=${code}
      onValue=${setCode}
      error=${error}
    />
    <${Progress} text=${progress && errorText(progress.text)} />
    <div class="dialog-actions">
      <${Button} disabled=${progress?.stage === "joined"} onClick=${cancel}>
        ${progress ? "Cancel" : cancelLabel}
      <//>
      <${Button} type="submit" variant="primary" aria-disabled=${progress !== null}>${action}<//>
    </div>
  </form>`;
}

/** @param {{onClose: () => void}} props */
export function JoinDialog({ onClose }) {
  return html`<${Dialog} title="Join another team" onClose=${onClose}>
    <div class="dialog-body">
      <${JoinForm} action="Join" cancelLabel="Cancel" onCancel=${onClose} />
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

function confirmLeaving() {
  return confirmAction({
    title: `Leave ${teamName.value}?`,
    body: `A device can be in only one team. This team’s messages will no longer be shown here,
      but they stay on this computer’s disk.`,
    action: "Leave and join",
  });
}
