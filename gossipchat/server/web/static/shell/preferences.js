/** The dialog for this browser's settings. */

import { request } from "../api/client.js";
import {
  applyPushSettings,
  areNotificationsOn,
  enableNotifications,
  isPushOn,
  isSoundOn,
  NOTIFICATIONS_UNSUPPORTED,
  notificationChoice,
  playSound,
  pushProblem,
  showNotification,
  showsPrivateText,
  supportsNotifications,
} from "../conversation/notifications.js";
import { isOwnComputer, setAutostart } from "../state/own-computer.js";
import { theme } from "../state/preferences.js";
import { Button } from "../ui/button.js";
import { Checkbox, ErrorMessage, Radio, useAction, useLoaded } from "../ui/controls.js";
import { Dialog, openDialog } from "../ui/dialog.js";
import { html, useState } from "../vendor/preact.js";

/** @type {Array<[typeof theme.value, string]>} */
const THEMES = [
  ["system", "Same as system"],
  ["light", "Light"],
  ["dark", "Dark"],
];

export const openPreferences = () => openDialog(Preferences);

/** @param {{onClose: () => void}} props */
function Preferences({ onClose }) {
  const themeChoices = THEMES.map(
    ([value, label]) =>
      html`<${Radio} name="theme" checked=${theme.value === value} onChange=${() => (theme.value = value)}>${label}<//>`,
  );
  return html`<${Dialog} title="Preferences" onClose=${onClose}>
    <div class="dialog-body stack">
      <${NotificationSettings} />
      ${isOwnComputer.value && html`<${AutostartSetting} />`}
      <fieldset class="choices"><legend>Theme</legend>${themeChoices}</fieldset>
    </div>
  <//>`;
}

function AutostartSetting() {
  const autostart = useLoaded(() => request("autostart"));
  const { run, error } = useAction();
  const { is_on = false, is_available = false } = autostart.value ?? {};
  const toggle = () => run(async () => autostart.setValue(await setAutostart(!is_on)));
  const hint =
    autostart.value && !is_available
      ? "This isn’t available, because no service manager is running for your user."
      : "You get messages and alerts only while gossipchat is running.";
  return html`<fieldset class="choices autostart-setting">
    <legend>This computer</legend>
    <${Checkbox} checked=${is_on} disabled=${!is_available} onChange=${toggle}>Start gossipchat when I log in<//>
    <p class="small dim">${hint}</p>
    <${ErrorMessage} text=${error ?? autostart.error} />
  </fieldset>`;
}

function NotificationSettings() {
  const { run, error, isBusy } = useAction();
  const [outcome, setOutcome] = useState("");
  const push = useLoaded(() => request("push"));
  const isOn = areNotificationsOn();

  /** @param {Event} event */
  function toggleNotifications(event) {
    // The box is checked only once the browser has granted permission.
    /** @type {HTMLInputElement} */ (event.target).checked = false;
    notificationChoice.value = "off";
    if (!isOn) enableNotifications();
  }

  function toggleSound() {
    isSoundOn.value = !isSoundOn.value;
    if (isSoundOn.value) playSound();
  }

  async function test() {
    setOutcome("");
    push.setValue(null);
    await sendTestNotification();
    setOutcome("Sent. If nothing appears, check this device’s notification settings.");
  }

  /** @type {(setting: {value: boolean}, label: string) => unknown} */
  const option = (setting, label) =>
    html`<${Checkbox} checked=${isOn && setting.value} disabled=${!isOn} onChange=${() => (setting.value = !setting.value)}>${label}<//>`;
  const failure =
    push.value?.error && `The last notification could not be sent: ${push.value.error}.`;
  return html`<fieldset class="choices notification-settings">
    <legend>Notifications on this device</legend>
    <${Checkbox} checked=${isOn} disabled=${!supportsNotifications} onChange=${toggleNotifications}>Show notifications<//>
    ${option(isPushOn, "Also when gossipchat is closed")}
    <p class="small dim">This uses your browser’s push service, which learns when you are notified, but not about what.</p>
    ${option(showsPrivateText, "Show the text of private messages")}
    <${Checkbox} checked=${isSoundOn.value} onChange=${toggleSound}>Play a sound while this page is open<//>
    <div class="stack">
      <div><${Button} icon="bell" aria-busy=${isBusy} onClick=${() => run(test)}>${isBusy ? "Sending…" : "Send a test notification"}<//></div>
      <${ErrorMessage} text=${error || pushProblem.value || failure || null} />
      <p class="small dim" role="status">${outcome || "Choose which messages notify you in the menu next to a room’s name."}</p>
    </div>
  </fieldset>`;
}

/** Take the same path as a real notification, and throw an error that says what went wrong. */
async function sendTestNotification() {
  if (!supportsNotifications) throw new Error(NOTIFICATIONS_UNSUPPORTED);
  if (Notification.permission === "denied")
    throw new Error("Your browser is blocking notifications. Allow them in its site settings.");
  if (!areNotificationsOn()) throw new Error("Turn on notifications first.");
  if (!isPushOn.value) {
    const body = "Notifications work while this page is open.";
    return showNotification({
      title: "gossipchat",
      body,
      message: "",
      conversation: "",
      count: 0,
      outage: "",
    });
  }
  await applyPushSettings();
  if (pushProblem.value) throw new Error(pushProblem.value);
  await request("send_test_push");
}
