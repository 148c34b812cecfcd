/**
 * The help dialog, and the parts of slash commands that only a client can perform. The
 * node has the table of commands, and runs them.
 */

import { allow } from "./browser.js";
import { Dialog, button } from "./parts.js";
import { html } from "./preact.js";

/** The handler for each `action` in the result of an `input` request. */
export const ACTIONS = {
  help: (app) => app.set({ dialog: "help" }),
  search: (app, searchQuery = "") => app.set({ dialog: "finder", searchQuery }),
  choose: (app) => app.set({ dialog: "finder" }),
  cluster: (app) => app.set({ view: "cluster" }),
};

export const isAvailable = ({ action }) => !action || action in ACTIONS;

const KEYS = {
  "Ctrl K": "Search, or jump to a room or person",
  "Alt A": "Next unread conversation, starting with mentions",
  "Alt ↑, Alt ↓": "Previous or next conversation",
  "Page ↑, Page ↓": "Scroll through messages",
  "↑": "Edit your last message (when the message box is empty)",
  Tab: "Autocomplete a nick, room or command",
  "Shift Enter": "Insert a line break",
  Esc: "Close a menu or dialog, or jump to the latest message",
  "Shift Tab, then ↑ ↓": "Select a message to react to, edit or delete",
};

/** The help dialog: notification settings, shortcuts and commands. */
export function Help({ app }) {
  const row = ([name, description]) =>
    html`<dt>${name}</dt>
      <dd>${description}</dd>`;
  const typed = ({ name, usage, description }) => row([`${name} ${usage}`, description]);
  const option = (name, text) =>
    html`<label>
      <input
        type="checkbox"
        checked=${app.storage.load(name)}
        onChange=${(event) => allow(app, name, event.target)}
      />
      ${text}
    </label>`;
  return html`
    <${Dialog} app=${app} name="help" label="Help and settings">
      <form method="dialog"><button>Close</button></form>
      <h2>Account</h2>
      ${button("Name, sessions and IRC client settings", () => app.set({ dialog: "account" }))}
      <h2>Notifications for mentions and direct messages</h2>
      ${option("notify", "Show desktop notifications")} ${option("sound", "Play a sound")}
      <h2>Keyboard shortcuts</h2>
      <dl>${Object.entries(KEYS).map(row)}</dl>
      <h2>Slash commands</h2>
      <dl>${app.chat.commands.map(typed)}</dl>
      <p>To start a message with a slash, type two: //etc sends /etc.</p>
    <//>
  `;
}
