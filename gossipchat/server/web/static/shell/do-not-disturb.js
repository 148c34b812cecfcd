/** The dialog for do not disturb. The node stores the settings, and decides when they apply. */

import { request } from "../api/client.js";
import { self } from "../state/people.js";
import { Button } from "../ui/button.js";
import { Checkbox, ErrorMessage, useAction } from "../ui/controls.js";
import { Dialog, openDialog } from "../ui/dialog.js";
import { formatTime } from "../ui/format.js";
import { TextField } from "../ui/text-field.js";
import { html, useState } from "../vendor/preact.js";

const PAUSES = { "30m": "30 minutes", "2h": "2 hours", "1d": "24 hours", on: "Until I resume" };

export const openDoNotDisturb = () => openDialog(DoNotDisturb);

/** @param {{onClose: () => void}} props */
function DoNotDisturb({ onClose }) {
  const settings = self.value?.do_not_disturb;
  const [savedStart, savedEnd] = (settings?.quiet_hours || "22:00-07:00").split("-");
  const [hasHours, setHasHours] = useState(Boolean(settings?.quiet_hours));
  const [start, setStart] = useState(savedStart);
  const [end, setEnd] = useState(savedEnd);
  const [zone, setZone] = useState(
    settings?.time_zone || Intl.DateTimeFormat().resolvedOptions().timeZone,
  );
  const { run, onSubmit, error } = useAction();

  /** @type {(state: string, label: string) => unknown} */
  const button = (state, label) =>
    html`<${Button} onClick=${() => run(() => request("do_not_disturb", { state }))}>${label}<//>`;

  async function save() {
    const quietHours = hasHours ? `${start}-${end}` : "off";
    await request("do_not_disturb", { quiet_hours: quietHours, time_zone: zone.trim() });
    onClose();
  }

  const until = settings?.until ? ` until ${formatTime(settings.until)}` : "";
  const hours = html`<div class="row">
      <${TextField} label="From" type="time" class="grow" required value=${start} onValue=${setStart} />
      <${TextField} label="To" type="time" class="grow" required value=${end} onValue=${setEnd} />
    </div>
    <${TextField} label="Time zone" required value=${zone} onValue=${setZone} />`;
  return html`<${Dialog} title="Do not disturb" onClose=${onClose}>
    <form class="dialog-body stack" onSubmit=${onSubmit(save)}>
      <div class="row">
        <b class="grow" role="status">${settings?.is_on ? `Notifications are paused${until}.` : "Notifications are not paused."}</b>
        ${settings?.is_on && button("off", "Resume")}
      </div>
      <p class="small dim">This applies to all of your devices. Messages still count as unread.</p>
      <fieldset class="choices">
        <legend>Pause notifications</legend>
        <div class="row wrap">${Object.entries(PAUSES).map(([state, label]) => button(state, label))}</div>
      </fieldset>
      <${Checkbox} checked=${hasHours} onChange=${() => setHasHours(!hasHours)}>Quiet hours every day<//>
      ${hasHours && hours}
      <${ErrorMessage} text=${error} />
      <div class="dialog-actions"><${Button} type="submit" variant="primary">Save<//></div>
    </form>
  <//>`;
}
