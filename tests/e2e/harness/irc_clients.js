/**
 * irc-framework or The Lounge, at port 6667: `node irc_clients.js WHICH NICK`.
 * Standard input is what their user types; what they make of IRC is printed.
 */

const Module = require("node:module");
const typed = require("node:readline").createInterface({ input: process.stdin });

const [which, nick] = process.argv.slice(2);
const server = { host: "127.0.0.1", port: 6667, tls: false, nick, username: nick };
const show = (...words) => console.log(words.filter(Boolean).join(" "));

function framework() {
  const client = new (require("irc-framework").Client)();
  for (const name of ["motd", "join", "quit", "message", "topic", "kick", "away"])
    client.on(name, (one) => show(name, one.nick, one.message ?? one.topic ?? one.motd));
  client.on("nick", (one) => show("nick", one.nick, one.new_nick));
  client.on("mode", (one) => show("mode", one.raw_modes, ...one.raw_params));
  const commands = {
    "/connect": () => client.connect({ ...server, enable_echomessage: true }),
    "/disconnect": () => client.quit(),
    "/join": (room) => client.join(room),
    "/msg": (to, text) => client.say(to, text),
    "/topic": (text) => client.setTopic("#room", text),
    "/mode": (room, mode, value) => client.mode(room, mode, value),
    "/kick": (who, why) => client.raw("KICK", "#room", who, why),
    "/away": (why) => client.raw("AWAY", why),
    "/whois": (who) => client.whois(who, (one) => show("whois", one.away)),
    "/nick": (name) => client.changeNick(name),
  };
  typed.on("line", (line) => {
    const [command, ...words] = line.split(" ");
    commands[command](...words);
  });
  commands["/connect"]();
}

/** Its server runs in this process, and is spoken to as its page does. */
function lounge() {
  if (!Module.isBuiltin("node:sqlite")) {
    // Before node 22. It is for logs on disk, which a public Lounge does not keep.
    const load = Module._load;
    Module._load = (name, ...rest) => (name === "node:sqlite" ? {} : load(name, ...rest));
  }
  process.argv.splice(2, 2, "start", "-c", "public=true", "-c", "host=127.0.0.1");
  require("thelounge/dist/server/index.js");
  const page = require("socket.io-client").io("http://127.0.0.1:9000");
  let target;
  page.once("init", () => page.emit("network:new", { ...server, name: "gossip", join: "" }));
  page.on("network", ({ network }) => (target = network.channels[0].id));
  page.on("join", ({ chan }) => chan.name === "#room" && (target = chan.id));
  page.on("msg", ({ msg }) =>
    show(msg.type, msg.from?.nick, msg.new_nick, msg.whois?.away, msg.text),
  );
  typed.on("line", (text) => page.emit("input", { target, text }));
}

({ framework, lounge })[which]();
