/**
 * Notifications and their sound.
 *
 * The node decides what to notify about. It sends notifications to the open page, and through Web
 * Push to the service worker. Whether this browser wants any is stored in the browser.
 */

import { connectionState, follow, hasSessionEnded, onConnect, request } from "../api/client.js";
import { warnings } from "../network/state.js";
import { conversations, unreadIn } from "../state/conversations.js";
import { readingKeys } from "../state/navigation.js";
import { preference } from "../state/preferences.js";
import { updatePush } from "../state/push.js";
import { workerRegistration } from "../state/worker.js";
import { Button } from "../ui/button.js";
import { Icon } from "../ui/icons.js";
import { MenuItem } from "../ui/menu.js";
import { errorText, showError, showToast } from "../ui/toast.js";
import { computed, effect, html, signal } from "../vendor/preact.js";
import { followsInput } from "./input.js";
import { openNotifiedMessage } from "./links.js";
import { onMessage } from "./messages.js";

/** @import { ConversationInfo, NotificationInfo } from "../api/schema.js" */

const MIN_SOUND_INTERVAL_MS = 2000;

/** "ask" means that the user has neither accepted nor declined notifications yet. */
export const notificationChoice = preference(
  "notifications",
  /** @type {"ask" | "on" | "off"} */ ("ask"),
);
export const isPushOn = preference("push", /** @type {boolean} */ (true));
export const showsPrivateText = preference("private text", /** @type {boolean} */ (false));
export const isSoundOn = preference("sound", /** @type {boolean} */ (false));

/** On iOS, only an app that has been added to the Home Screen has this interface. */
export const supportsNotifications = "Notification" in globalThis;

export const NOTIFICATIONS_UNSUPPORTED =
  "This browser can’t show notifications. On an iPhone or iPad, add this page to the Home Screen, and open it from there.";

/** Why this browser has no push subscription, although the user wants one. */
export const pushProblem = signal(/** @type {string | null} */ (null));

/**
 * The notification for each conversation, in a browser that has no service worker.
 *
 * @type {Map<string, Notification>}
 */
const shownByPage = new Map();

let lastSoundAt = -Infinity;
let stopFollowing = () => {};

export const areNotificationsOn = () =>
  notificationChoice.value === "on" && globalThis.Notification?.permission === "granted";

/** Ask the browser for permission. This works only in response to a click or a key. */
export async function enableNotifications() {
  const isGranted = (await Notification.requestPermission()) === "granted";
  notificationChoice.value = isGranted ? "on" : "off";
  if (isGranted) {
    await applyPushSettings();
    if (pushProblem.value)
      showToast(`Notifications will work only while this page is open. ${pushProblem.value}`);
  } else {
    showToast("Your browser is blocking notifications. Allow them in its site settings.");
  }
}

/** Subscribe to Web Push or unsubscribe from it, and set `pushProblem`. */
export async function applyPushSettings() {
  const isOn = areNotificationsOn() && isPushOn.value;
  try {
    await updatePush({ isOn, privateText: showsPrivateText.value });
    pushProblem.value = null;
  } catch (error) {
    pushProblem.value = errorText(error);
  }
}

/** Offers notifications from the first sign-in until the user answers, so that no alert is missed. */
export function NotificationOffer() {
  if (notificationChoice.value !== "ask") return null;
  const decline = () => (notificationChoice.value = "off");
  if (!supportsNotifications) {
    return html`<div class="banner info notification-offer" role="status">
      <${Icon} name="bell" />
      <span class="grow">${NOTIFICATIONS_UNSUPPORTED}</span>
      <${Button} onClick=${decline}>Got it<//>
    </div>`;
  }
  if (Notification.permission === "denied") return null;
  return html`<div class="banner info notification-offer" role="status">
    <${Icon} name="bell" class="ok" />
    <span class="grow">Get notified about mentions and direct messages?</span>
    <${Button} variant="primary" onClick=${enableNotifications}>Turn on<//>
    <${Button} onClick=${decline}>No thanks<//>
  </div>`;
}

/** @param {{conversation: ConversationInfo}} props */
export function NotificationMenuItems({ conversation }) {
  const { id: room, notify, is_muted: isMuted } = conversation;
  const isDirect = conversation.kind === "direct";

  /** @param {ConversationInfo["notify"]} level */
  async function choose(level) {
    if (level !== "none" && supportsNotifications && notificationChoice.value === "ask")
      enableNotifications();
    await request("set_notifications", { room, level });
    if (isMuted) await request("unmute", { room });
  }

  /** @type {(level: ConversationInfo["notify"], label: string) => unknown} */
  const item = (level, label) =>
    html`<${MenuItem} isChecked=${!isMuted && notify === level} onSelect=${() => choose(level).catch(showError)}>${label}<//>`;
  const muteEffect = isDirect
    ? "Also hides their messages in rooms"
    : "No notifications and no unread badge";
  // Every direct message counts as a mention.
  return html`<p class="menu-heading" aria-hidden="true">Notify me about</p>
    ${isDirect || conversation.is_group ? item("mentions", "All messages") : [item("all", "All messages"), item("mentions", "Mentions and replies")]}
    ${item("none", "Nothing")}
    <${MenuItem} isChecked=${isMuted} description=${muteEffect} onSelect=${() => request("mute", { room }).catch(showError)}>Mute<//>`;
}

export function playSound() {
  if (performance.now() - lastSoundAt < MIN_SOUND_INTERVAL_MS) return;
  lastSoundAt = performance.now();
  const audio = new AudioContext();
  const tone = new OscillatorNode(audio, { frequency: 660 });
  tone.connect(new GainNode(audio, { gain: 0.1 })).connect(audio.destination);
  tone.onended = () => audio.close();
  tone.start();
  tone.stop(audio.currentTime + 0.15);
}

/** @param {NotificationInfo} notification */
export async function showNotification(notification) {
  const worker = (await workerRegistration())?.active;
  if (worker) return worker.postMessage(notification);
  const { title, body, message, conversation, outage } = notification;
  const tag = outage || message;
  shownByPage.get(outage || conversation)?.close();
  // Phones refuse this. The tag stops several tabs from each showing the notification.
  const shown = new Notification(title, { body, tag, data: conversation });
  shown.onclick = () => {
    window.focus();
    openNotifiedMessage(message);
  };
  shownByPage.set(outage || conversation, shown);
}

/** @param {(notification: Notification) => boolean | Promise<boolean>} shouldClose */
async function closeNotifications(shouldClose) {
  if (!supportsNotifications || Notification.permission !== "granted") return;
  const shownByWorker = (await (await workerRegistration())?.getNotifications()) ?? [];
  for (const each of [...shownByPage.values(), ...shownByWorker]) {
    if (!(await shouldClose(each))) continue;
    each.close();
    if (shownByPage.get(each.data) === each) shownByPage.delete(each.data);
  }
}

function applySettings() {
  stopFollowing();
  const fields = { private_text: showsPrivateText.value };
  stopFollowing = follow("notifications", fields, (notification) => {
    if (isSoundOn.value) playSound();
    // If the browser refuses, the badges still work.
    if (areNotificationsOn()) showNotification(notification).catch(() => {});
  }).stop;
  applyPushSettings();
}

onConnect(applySettings);
for (const setting of [notificationChoice, isPushOn, showsPrivateText])
  setting.subscribe(() => connectionState.peek() === "open" && applySettings());

// If it is this browser's subscription that has expired, an open page can renew it.
const isPushFailing = computed(() => warnings.value.some(({ code }) => code === "push_failing"));
isPushFailing.subscribe((isFailing) => isFailing && applyPushSettings());

// A notification must not go on showing the text of a deleted message, or outlive the session.
onMessage(
  ({ updated }) => updated?.redacted && closeNotifications(({ tag }) => tag === updated.id),
);
effect(() => {
  if (hasSessionEnded.value) closeNotifications(() => true);
});

effect(() => {
  const keys = readingKeys.value;
  // A list also comes into view with nobody there, as when the window gets the focus back.
  if (keys.length > 0 && followsInput()) closeNotifications(({ data }) => keys.includes(data));
});

/** @type {Map<string, ConversationInfo>} The conversations as they were last examined. */
let examined = new Map();

// A notification goes once its message has been read, on whichever device.
effect(() => {
  const before = examined;
  examined = new Map(conversations.values().map((each) => [each.id, each]));
  closeNotifications(({ tag, data: id }) => {
    if (before.get(id) === examined.get(id)) return false;
    return hasBeenRead(tag, before.get(id)).catch(() => false);
  });
});

/**
 * @param {string} id The ID of a message that has caused a notification.
 * @param {ConversationInfo | undefined} before Its conversation before the latest change.
 */
async function hasBeenRead(id, before) {
  const message = await request("message", { target: id });
  const { n, thread = null, kind, edited, is_mention: isMention = false } = message;
  const conversation = conversations.get(before?.id ?? message.conversation);
  // A push can be ahead of the list.
  if (!conversation || conversation.newest < n) return false;
  if (kind === "invite") return conversation.is_open;
  const unread = unreadIn(conversation, thread);
  // An edit can add a mention to a message that had been read before.
  if (edited && unread >= unreadIn(before, thread)) return false;
  if (unread === 0) return true;
  return !thread && (n <= conversation.read || (isMention && conversation.mentions === 0));
}
