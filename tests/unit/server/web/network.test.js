/** Tests of how the web UI turns members and people into devices. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { listDevices } from "./network/devices.js";
import { suggestNick } from "./team/names.js";

const isoTime = (seconds) => new Date(seconds * 1000).toISOString();

function alive(name, seconds = 0) {
  return { name, id: name, status: "alive", cause: null, since: isoTime(seconds) };
}

function dead(name, seconds, cause = "unresponsive") {
  return { name, id: name, status: "dead", cause, since: isoTime(seconds) };
}

function person(nick, deviceNames, kind = "owner") {
  return { nick, kind, devices: deviceNames.map((name) => ({ id: name, name })) };
}

test("only the devices that the node reports as partitioned are unreachable", () => {
  const members = [alive("a"), dead("b", 100), dead("c", 103), dead("d", 500)];
  const cluster = { members, people: [], localId: "a", isTeam: false, partitioned: ["b", "c"] };

  const states = listDevices(cluster).map(({ state }) => state);

  assert.deepEqual(states, ["online", "unreachable", "unreachable", "offline"]);
});

test("a server is listed after the people's devices, even if it has not been seen", () => {
  const devices = listDevices({
    members: [{ ...alive("hub"), name: "hub-3fa2" }, alive("laptop")],
    people: [person("zoe", ["laptop"])],
    servers: ["hub", "spare"].map((name) => ({ name, device: name })),
    localId: "laptop",
    isTeam: true,
  });

  assert.deepEqual(
    devices.map(({ name, serverName = "-", state }) => `${name} ${serverName} ${state}`),
    ["laptop - online", "hub-3fa2 hub online", "spare spare offline"],
  );
});

test("a team lists exactly its roster's devices, each under the person who runs it", () => {
  const devices = listDevices({
    members: [alive("removed"), alive("desk"), alive("laptop")],
    people: [
      person("zoe", ["laptop"]),
      person("bert", ["desk", "unseen"]),
      person("wren", ["desk"], "account"),
    ],
    localId: "laptop",
    isTeam: true,
  });

  assert.deepEqual(
    devices.map((device) => `${device.person.nick} ${device.name} ${device.state}`),
    ["zoe laptop online", "bert desk online", "bert unseen offline"],
  );
});

test("the suggested nick is the first word of a name, without reserved characters", () => {
  const names = ["Maya Chen", "  @Jean-Luc!", "陈 美", "?!"];

  assert.deepEqual(names.map(suggestNick), ["Maya", "Jean-Luc", "陈", ""]);
});
