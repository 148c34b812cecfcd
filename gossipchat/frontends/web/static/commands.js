/**
 * Slash commands and the list of keyboard shortcuts. To add a command, add an entry to
 * `COMMANDS`.
 */

import { allow } from "./browser.js";
import { Dialog } from "./parts.js";
import { html } from "./preact.js";

function openDirectMessage(app, rest) {
  const [, nick, text] = rest.match(/^@?(\S+)\s*([^]*)$/u);
  app.go(`@${nick}`);
  if (text) app.speaker.sendMessage("say", text);
}

/**
 * `needs` names required arguments and `takes` optional ones. `run` receives the `App`
 * and the argument text, which can contain line breaks only if `isMultiline` is set.
 */
export const COMMANDS = {
  "/join": {
    needs: "ROOM",
    description: "Join a room",
    run: (app, room) => app.go(room),
  },
  "/private": {
    needs: "NAME",
    description: "Create a private room that only its members can read",
    async run(app, room) {
      app.speaker.isCreatingRoom = true;
      const readers = await app.request("room", { room, private: true });
      Object.assign(app.speaker, { isCreatingRoom: false, mayBeInWrongRoom: !readers });
      app.privateRoomCreated(readers);
    },
  },
  "/msg": { needs: "NICK TEXT", description: "Send a direct message", isMultiline: true, run: openDirectMessage },
  "/query": { needs: "NICK [TEXT]", description: "Open a direct message conversation", isMultiline: true, run: openDirectMessage },
  "/say": {
    needs: "TEXT",
    isMultiline: true,
    description: "Send text that looks like a command",
    run: (app, text) => app.speaker.sendMessage("say", text),
  },
  "/me": {
    needs: "TEXT",
    isMultiline: true,
    description: "Send an action, such as /me waves",
    run: (app, text) => app.speaker.sendMessage("me", text),
  },
  "/nick": {
    needs: "NAME",
    description: "Change your nick",
    run: (app, nick) => app.request("nick", { nick }),
  },
  "/topic": {
    needs: "TEXT",
    description: 'Set the room topic, or clear it with ""',
    run: (app, text) => app.speaker.sendMessage("topic", text === '""' ? "" : text),
  },
  "/edit": {
    needs: "TEXT",
    isMultiline: true,
    description: "Edit your last message",
    run: (app, text) => app.speaker.sendEdit(app.chat.lastSentMessage(app.room), text),
  },
  "/redact": {
    description: "Delete your last message",
    run: (app) => app.speaker.refer("redact", app.chat.lastSentMessage(app.room)),
  },
  "/react": {
    needs: "EMOJI",
    description: "React to the last message",
    run: (app, text) =>
      app.speaker.refer("react", app.chat.room(app.room).messages.at(-1), { text }),
  },
  "/away": {
    takes: "[REASON]",
    description: "Set your away status, or clear it if no reason is given",
    run: (app, reason) => app.request("away", { text: reason || null }),
  },
  "/mode": {
    takes: "[MODES]",
    description: "Show or change the room's IRC modes, such as +m or +o NICK",
    async run(app, text) {
      const rules = await app.request("mode", { room: app.room, text: text || null });
      if (!rules || text) return;
      const { room, modes, ...more } = rules;
      const details = Object.entries(more).map(
        ([name, value]) => `${name}: ${[value].flat().join(", ")}`,
      );
      app.showNotice([`${room} ${modes}`, ...details].join(" · "));
    },
  },
  "/invite": {
    needs: "NICK",
    description: "Invite someone to this room",
    run: (app, nick) => app.request("invite_to", { room: app.room, user: nick }),
  },
  "/kick": {
    needs: "NICK [REASON]",
    description: "Remove someone from this room",
    run(app, rest) {
      const [nick, ...reason] = rest.split(" ");
      return app.request("kick", { room: app.room, user: nick, text: reason.join(" ") });
    },
  },
  "/mute": {
    takes: "[ROOM|@NICK]",
    description: "Mute a room or person",
    run: (app, conversation) => app.mute(conversation || app.room),
  },
  "/unmute": {
    takes: "[ROOM|@NICK]",
    description: "Unmute a room or person",
    run: (app, conversation) => app.mute(conversation || app.room, false),
  },
  "/search": {
    takes: "[WORDS]",
    description: "Search messages",
    run: (app, searchQuery) => app.set({ dialog: "finder", searchQuery }),
  },
  "/help": { description: "Show this help", run: (app) => app.set({ dialog: "help" }) },
};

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
  const typed = ([name, { needs, takes, description }]) =>
    row([`${name} ${needs ?? takes ?? ""}`, description]);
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
      <h2>Notifications for mentions and direct messages</h2>
      ${option("notify", "Show desktop notifications")} ${option("sound", "Play a sound")}
      <h2>Keyboard shortcuts</h2>
      <dl>${Object.entries(KEYS).map(row)}</dl>
      <h2>Slash commands</h2>
      <dl>${Object.entries(COMMANDS).map(typed)}</dl>
      <p>To start a message with a slash, type two: //etc sends /etc.</p>
    <//>
  `;
}
