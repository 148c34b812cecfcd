/** The dialog that lists keyboard shortcuts, formatting and slash commands. */

import { Dialog, openDialog } from "../ui/dialog.js";
import { html } from "../vendor/preact.js";

/** @import { CommandInfo } from "../api/schema.js" */

const SHORTCUTS = [
  ["Ctrl K", "Search, or go to a room or person"],
  ["Alt A, Alt Shift ↓", "Go to the next unread conversation or thread"],
  ["Alt U", "Go to the next unread message here"],
  ["Alt T", "Show your threads"],
  ["Shift Esc", "Mark all conversations as read"],
  ["Alt ↑, Alt ↓", "Go to the previous or next conversation"],
  ["Shift Enter", "Start a new line"],
  ["↑", "Edit your last message"],
  ["Shift Tab, then ↑ ↓", "Select a message. Tab then reaches its actions."],
  ["Page Up, Page Down", "Scroll through messages"],
  ["Esc", "Cancel, close the thread, or jump to the latest message"],
];

const FORMATTING = [
  ["**bold**, *italic*", "Emphasis"],
  ["`code`", "Inline code"],
  ["```", "Start or end a code block"],
  ["> quote, - item", "Quotes and lists"],
  ["//text", "A message that starts with a slash"],
];

/** @param {CommandInfo[]} commands */
export function openHelp(commands) {
  openDialog(Help, { commands });
}

/** @param {{commands: CommandInfo[], onClose: () => void}} props */
function Help({ commands, onClose }) {
  /** @type {(title: string, rows: string[][]) => unknown} */
  const table = (title, rows) => html`<h3>${title}</h3>
    <dl>${rows.map(([term, meaning]) => html`<dt>${term}</dt><dd>${meaning}</dd>`)}</dl>`;
  const commandRows = commands.map(({ name, usage, description }) => [
    `${name} ${usage}`,
    description,
  ]);
  return html`<${Dialog} title="Shortcuts and commands" class="help-dialog large" onClose=${onClose}>
    <div class="dialog-body stack" tabindex="0">
      ${table("Keyboard shortcuts", SHORTCUTS)}${table("Formatting", FORMATTING)}${table("Slash commands", commandRows)}
    </div>
  <//>`;
}
