/**
 * What the browser gives: a memory, the keyboard, notifications, and files that are
 * dropped.
 */

import { isPrivate } from "./state.js";
import { nameOf, plain } from "./words.js";

/** Things that this browser remembers for the node *id*, also when it is closed. */
export class Memory {
  constructor(id) {
    this.prefix = `${id} `;
  }

  /** Null, or an empty text, forgets it. */
  keep(what, value) {
    if (value === null || value === "") localStorage.removeItem(this.prefix + what);
    else localStorage.setItem(this.prefix + what, JSON.stringify(value));
  }

  recall(what, otherwise = null) {
    return JSON.parse(localStorage.getItem(this.prefix + what)) ?? otherwise;
  }

  /** All that was kept under names that begin with *what*. */
  all(what) {
    const isIt = ([name]) => name.startsWith(this.prefix + what);
    return Object.entries(localStorage)
      .filter(isIt)
      .map(([, value]) => JSON.parse(value));
  }
}

/** The key in the link by which the page was opened: it stays in this tab alone. */
export function linkKey() {
  const key = location.hash.slice(1) || sessionStorage.getItem("key");
  if (key) sessionStorage.setItem("key", key);
  history.replaceState(null, "", location.pathname);
  return key;
}

/** Whether the user has the page before their eyes. */
export const isLooking = () => document.hasFocus() && !document.hidden;

/** Somebody speaks to the user, who looks elsewhere. */
export function notify(app, line, room) {
  if (app.memory.recall("sound")) beep();
  if (!app.memory.recall("notify")) return;
  const where = isPrivate(room) ? "" : ` in ${nameOf(room)}`;
  const title = nameOf(line.display_nick ?? line.nick) + where;
  const note = new Notification(title, { body: plain(line.text), tag: room });
  note.onclick = () => {
    window.focus();
    app.go(room);
  };
}

/** The user ticks, or unticks, that they want a "notify" or a "sound". */
export async function allow(app, what, box) {
  if (box.checked && what === "sound") beep();
  if (box.checked && what === "notify")
    box.checked = (await Notification.requestPermission()) === "granted";
  app.memory.keep(what, box.checked || null);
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

/** Keys that work wherever one is; `commands.js` lists them for people. */
function pressed(app, event) {
  const { key, code, altKey, ctrlKey, metaKey, target } = event;
  const isTyping = target.matches("input, textarea");
  // with Alt, some keyboards give another character than the one on the key
  const name = altKey ? `Alt ${code.replace("Key", "")}` : key;
  const act = {
    "Ctrl k": () => app.set({ dialog: "finder" }),
    "Alt A": () => app.go(app.chat.waiting[0]?.name ?? app.room),
    "Alt ArrowUp": () => app.step(-1),
    "Alt ArrowDown": () => app.step(1),
    "?": () => !isTyping && app.set({ dialog: "help" }),
    Escape: () => !app.dialog && app.escape(),
  }[ctrlKey || metaKey ? `Ctrl ${name}` : name];
  if (act && act() !== false) event.preventDefault();
  else if (key.length === 1 && key !== " " && !isTyping && !ctrlKey && !metaKey)
    app.box?.focus(); // and the character goes there
}

const NO_FILES =
  "File sharing isn't supported yet. Upload the file elsewhere and send a link.";

export function listen(app) {
  addEventListener("keydown", (event) => pressed(app, event));
  addEventListener("hashchange", () => location.reload()); // a new link, in the same tab
  addEventListener("focus", () => app.draw());
  addEventListener("blur", () => app.lookAway());
  for (const kind of ["dragover", "drop", "paste"])
    addEventListener(kind, (event) => {
      const { types } = event.dataTransfer ?? event.clipboardData;
      if (!types.includes("Files") || types.includes("text/plain")) return;
      event.preventDefault();
      if (kind !== "dragover") app.tell(NO_FILES);
    });
}
