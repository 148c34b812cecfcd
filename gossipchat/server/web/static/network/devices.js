/** Combine the cluster's members and the team's people into one list of devices. */

/** @import { MemberInfo, PersonInfo, ServerInfo } from "../api/schema.js" */

/**
 * @typedef {"online" | "slow" | "offline" | "unreachable"} DeviceState
 *
 * @typedef {object} Device
 * @property {string} key The device's ID, or the name of a Serf agent.
 * @property {string} name Its name in the member list.
 * @property {PersonInfo} [person] Undefined for a server, a Serf agent or a library's node.
 * @property {string} [serverName] What people call it, if it is a server.
 * @property {MemberInfo} [member] Undefined if the node has not seen the device.
 * @property {boolean} isLocal Whether this is the node that serves the web UI.
 * @property {DeviceState} state
 */

export const DEVICE_STATE_LABELS = {
  online: "Online",
  slow: "Not responding",
  offline: "Offline",
  unreachable: "Unreachable",
};

/**
 * List all devices: the local one first, and then the others by person.
 *
 * @param {object} cluster
 * @param {MemberInfo[]} cluster.members
 * @param {PersonInfo[]} cluster.people
 * @param {ServerInfo[]} [cluster.servers]
 * @param {string | undefined} cluster.localId
 * @param {boolean} cluster.isTeam In a team, the roster decides which devices exist.
 * @param {string[]} [cluster.partitioned] The names of the members that this node is cut off from.
 * @returns {Device[]}
 */
export function listDevices({ members, people, servers = [], localId, isTeam, partitioned = [] }) {
  /** @type {Map<string, Device>} */
  const roster = new Map();
  for (const person of people) {
    // Bots list the device of the person who hosts them.
    if (person.kind !== "owner" || person.is_removed) continue;
    for (const { id, name, host } of person.devices) {
      if (host) continue;
      roster.set(id, {
        key: id,
        name: name ?? id.slice(0, 8),
        person,
        isLocal: id === localId,
        state: "offline",
      });
    }
  }
  for (const { device: key, name } of servers) {
    roster.set(key, { key, name, serverName: name, isLocal: key === localId, state: "offline" });
  }

  const devices = new Map(isTeam ? roster : []);
  const cutOff = new Set(partitioned);
  const admitted = members.filter(({ id }) => !isTeam || id === localId || roster.has(id ?? ""));
  for (const member of admitted) {
    const key = member.id ?? `agent ${member.name}`;
    const known = devices.get(key);
    // A device that was restarted under another name is in the member list twice.
    if (known && isConnected(known)) continue;
    devices.set(key, {
      key,
      name: member.name,
      person: roster.get(key)?.person,
      serverName: roster.get(key)?.serverName,
      member,
      isLocal: key === localId,
      state: cutOff.has(member.name) ? "unreachable" : stateOf(member),
    });
  }
  return [...devices.values()]
    .map((device) => ({ device, key: sortKey(device) }))
    .sort((a, b) => (a.key < b.key ? -1 : 1))
    .map(({ device }) => device);
}

/** @param {Device} device */
export function isConnected({ state }) {
  return state === "online" || state === "slow";
}

/**
 * @param {MemberInfo} member
 * @returns {DeviceState}
 */
function stateOf({ status }) {
  if (status === "alive") return "online";
  return status === "suspect" ? "slow" : "offline";
}

/** @param {Device} device */
function sortKey({ isLocal, person, name }) {
  const flags = [isLocal, person?.is_self, person].map((flag) => (flag ? 0 : 1)).join("");
  return `${flags}${person?.nick.toLowerCase() ?? ""} ${name}`;
}
