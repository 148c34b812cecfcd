/**
 * What can be typed, and which keys there are: to add a command, add a row.
 */

import { allow } from "./browser.js";
import { Dialog } from "./parts.js";
import { html } from "./preact.js";

function talkWith(app, rest) {
  const [, nick, text] = rest.match(/^@?(\S+)\s*([^]*)$/u);
  app.go(`@${nick}`);
  if (text) app.speaker.say("say", text);
}

/** `needs`: what must follow; `takes`: what may; `run` gets the `App` and what follows. */
export const COMMANDS = {
  "/join": {
    needs: "ROOM",
    what: "Join a room",
    run: (app, room) => app.go(room),
  },
  "/private": {
    needs: "NAME",
    what: "Create a private room that only its members can read",
    run: async (app, room) => app.founded(await app.ask("room", { room, private: true })),
  },
  "/msg": { needs: "NICK TEXT", what: "Send a direct message", run: talkWith },
  "/query": { needs: "NICK [TEXT]", what: "Open a direct message conversation", run: talkWith },
  "/me": {
    needs: "TEXT",
    what: "Send an action, such as /me waves",
    run: (app, text) => app.speaker.say("me", text),
  },
  "/nick": {
    needs: "NAME",
    what: "Change your nick",
    run: (app, nick) => app.ask("nick", { nick }),
  },
  "/topic": {
    needs: "TEXT",
    what: 'Set the room topic, or clear it with ""',
    run: (app, text) => app.speaker.say("topic", text === '""' ? "" : text),
  },
  "/edit": {
    needs: "TEXT",
    what: "Edit your last message",
    run: (app, text) => app.speaker.refer("edit", app.chat.lastOwn(app.room), { text }),
  },
  "/redact": {
    what: "Delete your last message",
    run: (app) => app.speaker.refer("redact", app.chat.lastOwn(app.room)),
  },
  "/react": {
    needs: "EMOJI",
    what: "React to the last message",
    run: (app, text) =>
      app.speaker.refer("react", app.chat.room(app.room).lines.at(-1), { text }),
  },
  "/away": {
    takes: "[REASON]",
    what: "Set your away status, or clear it if no reason is given",
    run: (app, why) => app.ask("away", { text: why || null }),
  },
  "/mode": {
    takes: "[MODES]",
    what: "Show or change the room's IRC modes, such as +m or +o NICK",
    async run(app, text) {
      const rules = await app.ask("mode", { room: app.room, text: text || null });
      if (!rules || text) return;
      const { room, modes, ...more } = rules;
      const told = Object.entries(more).map(
        ([name, value]) => `${name}: ${[value].flat().join(", ")}`,
      );
      app.tell([`${room} ${modes}`, ...told].join(" · "));
    },
  },
  "/invite": {
    needs: "NICK",
    what: "Invite someone to this room",
    run: (app, who) => app.ask("invite_to", { room: app.room, user: who }),
  },
  "/kick": {
    needs: "NICK [REASON]",
    what: "Remove someone from this room",
    run(app, rest) {
      const [who, ...why] = rest.split(" ");
      return app.ask("kick", { room: app.room, user: who, text: why.join(" ") });
    },
  },
  "/mute": {
    takes: "[ROOM|@NICK]",
    what: "Mute a room or person",
    run: (app, place) => app.mute(place || app.room),
  },
  "/unmute": {
    takes: "[ROOM|@NICK]",
    what: "Unmute a room or person",
    run: (app, place) => app.mute(place || app.room, false),
  },
  "/search": {
    takes: "[WORDS]",
    what: "Search messages",
    run: (app, sought) => app.set({ dialog: "finder", sought }),
  },
  "/help": { what: "Show this help", run: (app) => app.set({ dialog: "help" }) },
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

/** Keys, commands, and what this browser may do. */
export function Help({ app }) {
  const row = ([name, what]) =>
    html`<dt>${name}</dt>
      <dd>${what}</dd>`;
  const typed = ([name, { needs, takes, what }]) =>
    row([`${name} ${needs ?? takes ?? ""}`, what]);
  const option = (name, text) =>
    html`<label>
      <input
        type="checkbox"
        checked=${app.memory.recall(name)}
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
