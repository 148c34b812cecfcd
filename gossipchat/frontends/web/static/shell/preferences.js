/** The dialog for this browser's settings. */

import {
  desktopNotifications,
  enableNotifications,
  isSoundOn,
  playSound,
  supportsNotifications,
} from "../conversation/notifications.js";
import { theme } from "../state/preferences.js";
import { Dialog, openDialog } from "../ui/dialog.js";
import { html } from "../vendor/preact.js";

/** @type {Array<[typeof theme.value, string]>} */
const THEMES = [
  ["system", "Same as system"],
  ["light", "Light"],
  ["dark", "Dark"],
];

export const openPreferences = () => openDialog(Preferences);

/** @param {{onClose: () => void}} props */
function Preferences({ onClose }) {
  const areNotificationsOn =
    supportsNotifications &&
    desktopNotifications.value === "on" &&
    Notification.permission === "granted";

  /** @param {Event} event */
  function toggleNotifications(event) {
    if (areNotificationsOn) {
      desktopNotifications.value = "off";
      return;
    }
    // The box is checked only once the browser has granted permission.
    /** @type {HTMLInputElement} */ (event.target).checked = false;
    desktopNotifications.value = "off";
    enableNotifications();
  }

  function toggleSound() {
    isSoundOn.value = !isSoundOn.value;
    if (isSoundOn.value) playSound();
  }

  const themeChoices = THEMES.map(
    ([value, label]) => html`<label class="choice-row">
      <input type="radio" name="theme" checked=${theme.value === value} onChange=${() => (theme.value = value)} />${label}
    </label>`,
  );
  return html`<${Dialog} title="Preferences" onClose=${onClose}>
    <div class="dialog-body stack">
      <fieldset class="choices">
        <legend>Notifications</legend>
        <label class="choice-row">
          <input type="checkbox" checked=${areNotificationsOn} disabled=${!supportsNotifications} onChange=${toggleNotifications} />
          Show desktop notifications
        </label>
        <label class="choice-row"><input type="checkbox" checked=${isSoundOn.value} onChange=${toggleSound} />Play a sound</label>
        <p class="small dim">Notifications work while this page is open. Use the bell in a room to choose which messages notify you.</p>
      </fieldset>
      <fieldset class="choices"><legend>Theme</legend>${themeChoices}</fieldset>
    </div>
  <//>`;
}
