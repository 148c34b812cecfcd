/**
 * Browser integration: local storage, keyboard shortcuts, notifications and dropped
 * files.
 */

import { textOf } from "./spans.js";
import { nameOf, plain } from "./words.js";

/** Persistent browser storage, namespaced by the person's ID. */
export class BrowserStorage {
  constructor(id) {
    this.prefix = `${id} `;
  }

  /** Store a value. Null or an empty string removes the key. */
  store(key, value) {
    if (value === null || value === "") localStorage.removeItem(this.prefix + key);
    else localStorage.setItem(this.prefix + key, JSON.stringify(value));
  }

  load(key, fallback = null) {
    return JSON.parse(localStorage.getItem(this.prefix + key)) ?? fallback;
  }

  clear() {
    for (const key of Object.keys(localStorage)) if (key.startsWith(this.prefix)) localStorage.removeItem(key);
  }

  /** Return all values whose keys start with `key`. */
  all(key) {
    const matches = ([name]) => name.startsWith(this.prefix + key);
    return Object.entries(localStorage)
      .filter(matches)
      .map(([, value]) => JSON.parse(value));
  }
}

/**
 * The sign-in link that this tab was opened with, and the browser's session token.
 *
 * Local storage belongs to one origin. A cookie would be sent to every port of the host.
 */
export class Credentials {
  link = location.hash.slice(1) || null;

  constructor() {
    history.replaceState(null, "", location.pathname);
  }

  get signIn() {
    return { link: this.link, token: localStorage.getItem("token") };
  }

  storeToken = (token) => localStorage.setItem("token", token);
  forgetToken = () => localStorage.removeItem("token");
  forgetLink = () => (this.link = null);
}

/** Whether this tab is visible and focused. */
export const isWindowActive = () => document.hasFocus() && !document.hidden;

/** Notify the user of a mention or direct message. */
export function notify(app, message, room) {
  if (app.storage.load("sound")) beep();
  if (!app.storage.load("notify")) return;
  const where = room.kind === "direct" ? "" : ` in ${nameOf(message.room)}`;
  const body = plain(textOf(message.spans));
  const notification = new Notification(nameOf(message.nick) + where, { body, tag: room.id, data: message.id });
  room.notification = notification;
  notification.onclick = () => {
    window.focus();
    app.go(room);
  };
}

/** Remove the notification of a deleted message, which would still show its text. */
export function withdrawNotification(room, message) {
  if (room.notification?.data === message.id) room.notification.close();
}

/** Handle a change to the "notify" or "sound" checkbox. */
export async function allow(app, setting, checkbox) {
  if (checkbox.checked && setting === "sound") beep();
  if (checkbox.checked && setting === "notify")
    checkbox.checked = (await Notification.requestPermission()) === "granted";
  app.storage.store(setting, checkbox.checked || null);
}

function beep() {
  const audio = new AudioContext();
  const tone = new OscillatorNode(audio, { frequency: 660 });
  const volume = new GainNode(audio, { gain: 0.1 });
  tone.connect(volume).connect(audio.destination);
  tone.start();
  tone.stop(audio.currentTime + 0.15);
  tone.onended = () => audio.close();
}

/** Handle global keyboard shortcuts. `commands.js` lists them in the help dialog. */
function pressed(app, event) {
  if (!app.room || app.refusal) return;
  const { key, code, altKey, ctrlKey, metaKey, target } = event;
  const isTyping = target.matches("input, textarea");
  // With Alt held, some keyboards produce a different character, so use the key code.
  const name = altKey ? `Alt ${code.replace("Key", "")}` : key;
  const action = {
    "Ctrl k": () => app.set({ dialog: "finder" }),
    "Alt A": () => app.go(app.chat.waiting[0] ?? app.room),
    "Alt ArrowUp": () => app.step(-1),
    "Alt ArrowDown": () => app.step(1),
    "?": () => !isTyping && app.set({ dialog: "help" }),
    Escape: () => !app.dialog && app.escape(),
  }[ctrlKey || metaKey ? `Ctrl ${name}` : name];
  if (action && action() !== false) event.preventDefault();
  else if (key.length === 1 && key !== " " && !isTyping && !ctrlKey && !metaKey)
    app.box?.focus(); // The typed character then goes to the message box.
}

const NO_FILES =
  "File sharing isn't supported yet. Upload the file elsewhere and send a link.";

export function listen(app) {
  addEventListener("keydown", (event) => pressed(app, event));
  // A new link was opened in this tab.
  addEventListener("hashchange", () => location.reload());
  // All tabs share one draft per conversation, so they must not overwrite each other.
  addEventListener("storage", ({ key, newValue }) => {
    if (key === "token" && newValue) return location.reload(); // Another tab has signed in.
    if (app.box && key === app.storage.prefix + app.speaker.draftKey) app.speaker.showDraft();
  });
  addEventListener("focus", () => app.draw());
  addEventListener("blur", () => app.lookAway());
  for (const kind of ["dragover", "drop", "paste"])
    addEventListener(kind, (event) => {
      const { types } = event.dataTransfer ?? event.clipboardData;
      if (!types.includes("Files") || types.includes("text/plain")) return;
      event.preventDefault();
      if (kind !== "dragover") app.showNotice(NO_FILES);
    });
}
