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
    what: "look into ROOM, and speak there",
    run: (app, room) => app.go(room),
  },
  "/private": {
    needs: "NAME",
    what: "a new private room: its members alone can read it",
    run: async (app, room) => app.founded(await app.ask("room", { room, private: true })),
  },
  "/msg": { needs: "NICK TEXT", what: "tell one person alone", run: talkWith },
  "/query": { needs: "NICK [TEXT]", what: "talk with one person alone", run: talkWith },
  "/me": {
    needs: "TEXT",
    what: "say what you do",
    run: (app, text) => app.speaker.say("me", text),
  },
  "/nick": {
    needs: "NAME",
    what: "be called NAME",
    run: (app, nick) => app.ask("nick", { nick }),
  },
  "/topic": {
    needs: "TEXT",
    what: 'set the topic; "" removes it',
    run: (app, text) => app.speaker.say("topic", text === '""' ? "" : text),
  },
  "/edit": {
    needs: "TEXT",
    what: "correct your last line",
    run: (app, text) => app.speaker.refer("edit", app.chat.lastOwn(app.room), { text }),
  },
  "/redact": {
    what: "take your last line back",
    run: (app) => app.speaker.refer("redact", app.chat.lastOwn(app.room)),
  },
  "/react": {
    needs: "EMOJI",
    what: "answer the last line",
    run: (app, text) =>
      app.speaker.refer("react", app.chat.room(app.room).lines.at(-1), { text }),
  },
  "/away": {
    takes: "[WHY]",
    what: "be away; without WHY, back",
    run: (app, why) => app.ask("away", { text: why || null }),
  },
  "/mode": {
    takes: "[MODES]",
    what: "the rules of the room, or change them as on IRC: +m, +o NICK",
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
    what: "let somebody into the room",
    run: (app, who) => app.ask("invite_to", { room: app.room, user: who }),
  },
  "/kick": {
    needs: "NICK [WHY]",
    what: "put somebody out of the room",
    run(app, rest) {
      const [who, ...why] = rest.split(" ");
      return app.ask("kick", { room: app.room, user: who, text: why.join(" ") });
    },
  },
  "/mute": {
    takes: "[ROOM|@NICK]",
    what: "see nothing more of a room or person",
    run: (app, place) => app.mute(place || app.room),
  },
  "/unmute": {
    takes: "[ROOM|@NICK]",
    what: "see them again",
    run: (app, place) => app.mute(place || app.room, false),
  },
  "/search": {
    takes: "[WORDS]",
    what: "find lines that hold these words",
    run: (app, sought) => app.set({ dialog: "finder", sought }),
  },
  "/help": { what: "this list", run: (app) => app.set({ dialog: "help" }) },
};

const KEYS = {
  "Ctrl K": "go to a room or person, or search",
  "Alt A": "next room with news: who called you first",
  "Alt ↑, Alt ↓": "the room above, or below",
  "Page ↑, Page ↓": "scroll, from the box, too",
  "↑": "in an empty box: correct your last line",
  Tab: "ends a name that you have begun",
  "Shift Enter": "a new row",
  Esc: "closes what is open, and goes to the newest line",
  "Shift Tab, then ↑ ↓": "from the box to the lines: react, correct, take back",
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
    <${Dialog} app=${app} name="help" label="Keys, commands and settings">
      <form method="dialog"><button>Close</button></form>
      <h2>When somebody writes to you, or names you</h2>
      ${option("notify", "show a notification (if the browser lets me)")} ${option("sound", "make a sound")}
      <h2>Keys</h2>
      <dl>${Object.entries(KEYS).map(row)}</dl>
      <h2>Typed into the box</h2>
      <dl>${Object.entries(COMMANDS).map(typed)}</dl>
      <p>Two slashes at the beginning say one: //etc says /etc.</p>
    <//>
  `;
}
