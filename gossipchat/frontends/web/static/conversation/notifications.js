/**
 * Desktop notifications and their sound.
 *
 * The node stores which messages of a conversation deserve a notification, so that all of
 * a person's browsers agree. Whether this browser shows any is stored in the browser.
 */

import { request } from "../api/client.js";
import { conversations } from "../state/conversations.js";
import { placeKey, readingPlace } from "../state/navigation.js";
import { preference } from "../state/preferences.js";
import { Button } from "../ui/button.js";
import { safeName, safeText } from "../ui/format.js";
import { Icon, LOGO_URL } from "../ui/icons.js";
import { MenuItem } from "../ui/menu.js";
import { showError, showToast } from "../ui/toast.js";
import { html, signal } from "../vendor/preact.js";
import { onMessage, showMessage } from "./messages.js";
import { plainText } from "./spans.js";

/** @import { ConversationInfo, Message } from "../api/schema.js" */

const MAX_BODY_LENGTH = 200;
const MIN_SOUND_INTERVAL_MS = 2000;

/** "ask" means that the user has neither accepted nor declined notifications yet. */
export const desktopNotifications = preference(
  "notifications",
  /** @type {"ask" | "on" | "off"} */ ("ask"),
);
export const isSoundOn = preference("sound", /** @type {boolean} */ (false));

/** Android has the interface, but shows notifications only for service workers. */
export const supportsNotifications =
  "Notification" in globalThis && !navigator.userAgent.includes("Android");

/** Whether a message has arrived that the user would have been notified about. */
const hasReasonToOffer = signal(false);

/**
 * The notification that is showing for each conversation.
 *
 * @type {Map<string, Notification>}
 */
const shown = new Map();

let lastSoundAt = -Infinity;

/** Ask the browser for permission. This works only in response to a click or a key. */
export async function enableNotifications() {
  const isGranted = (await Notification.requestPermission()) === "granted";
  desktopNotifications.value = isGranted ? "on" : "off";
  if (!isGranted)
    showToast("Your browser is blocking notifications. Allow them in its site settings.");
}

/** Offers notifications once they would have been useful, rather than on the first visit. */
export function NotificationOffer() {
  if (!hasReasonToOffer.value || desktopNotifications.value !== "ask") return null;
  if (!supportsNotifications || Notification.permission === "denied") return null;
  return html`<div class="banner info notification-offer" role="status">
    <${Icon} name="bell" class="ok" />
    <span class="grow">Get notified about mentions and direct messages?</span>
    <${Button} variant="primary" onClick=${enableNotifications}>Turn on<//>
    <${Button} onClick=${() => (desktopNotifications.value = "off")}>No thanks<//>
  </div>`;
}

/** @param {{conversation: ConversationInfo}} props */
export function NotificationMenuItems({ conversation }) {
  const { id: room, notify, is_muted: isMuted } = conversation;
  const isDirect = conversation.kind === "direct";

  /** @param {ConversationInfo["notify"]} level */
  async function choose(level) {
    if (level !== "none" && supportsNotifications && desktopNotifications.value === "ask")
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

/** @param {Message} message */
function deservesNotification(message) {
  if (message.is_silent) return false;
  if (message.is_own || message.is_muted || message.target || message.summary) return false;
  if (!message.spans && !message.attachment) return false;
  const conversation = conversations.get(message.conversation);
  if (conversation?.notify === "none") return false;
  return Boolean(message.is_mention) || (conversation?.notify === "all" && conversation.is_joined);
}

/** @param {Message} message */
function showNotification(message) {
  const isDirect = message.room.startsWith("@");
  // The title has the nick, because a display name could be anyone's.
  const title = safeName(message.nick) + (isDirect ? "" : ` in ${safeName(message.room)}`);
  const text = plainText(message.spans ?? []) || (message.attachment?.name ?? "");
  const body = safeText([...text].slice(0, MAX_BODY_LENGTH).join(""));
  try {
    shown.get(message.conversation)?.close();
    // The tag stops several tabs from each showing the notification.
    const notification = new Notification(title, { body, tag: message.id, icon: LOGO_URL });
    notification.onclick = () => {
      window.focus();
      showMessage(message);
    };
    shown.set(message.conversation, notification);
  } catch {
    // Other mobile browsers may refuse as well. The badges still work there.
  }
}

onMessage((message) => {
  // A notification would go on showing the text of a deleted message.
  const current = shown.get(message.conversation);
  if (message.updated?.redacted && current?.tag === message.updated.id) current.close();

  if (!deservesNotification(message)) return;
  hasReasonToOffer.value = true;
  if (readingPlace.value === placeKey(message.conversation, message.thread)) return;
  if (isSoundOn.value) playSound();
  if (desktopNotifications.value === "on") showNotification(message);
});
