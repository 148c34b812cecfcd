/** The node's view of the network, and what follows from it for devices and people. */

import { connectionState, follow, greeting, list, onConnect } from "../api/client.js";
import { LiveMap } from "../state/live-map.js";
import { people } from "../state/people.js";
import { isTeam, team } from "../state/team.js";
import { formatTime, safeName } from "../ui/format.js";
import { showBackgroundError } from "../ui/toast.js";
import { computed, signal } from "../vendor/preact.js";
import { DEVICE_STATE_LABELS, isConnected, listDevices } from "./devices.js";

/** @import { DeviceInfo, MemberInfo, PersonInfo, NodeStatus } from "../api/schema.js" */
/** @import { Presence } from "../ui/avatar.js" */
/** @import { Device } from "./devices.js" */

/** The number of possibly forgotten members that one request asks about. */
const MAX_DOUBTFUL = 200;

/** @type {LiveMap<MemberInfo>} */
const members = new LiveMap();

/** Whether the node has started to list its members. `devices` means nothing before that. */
export const hasMembers = computed(() => members.size > 0);

const versions = signal(/** @type {Map<string, string | null>} */ (new Map()));

/** Whether the node is answering. If not, what it last said about others may no longer be true. */
export const isCurrent = computed(() => connectionState.value === "open");

/** Time for a phone to reconnect after it wakes up, or for the node to restart. */
const RECONNECT_GRACE_MS = 5000;

/** Whether the node has been silent for too long to be an everyday event. */
export const isOutOfContact = signal(false);
let graceTimer = 0;
isCurrent.subscribe((isAnswering) => {
  clearTimeout(graceTimer);
  isOutOfContact.value = false;
  if (isAnswering) return;
  graceTimer = setTimeout(() => {
    isOutOfContact.value = true;
  }, RECONNECT_GRACE_MS);
});

const lastStatus = signal(/** @type {NodeStatus | null} */ (null));

export const nodeStatus = computed(() => (isCurrent.value ? lastStatus.value : null));

/** Everything that the node knows to be wrong, the most important first. */
export const warnings = computed(() => nodeStatus.value?.warnings ?? []);

/** The warnings that name members from which this node is cut off, though they may be running. */
export const separations = computed(() => warnings.value.filter((each) => each.is_separation));

const knownDevices = computed(() =>
  listDevices({
    members: members.values(),
    people: people.values(),
    servers: team.value?.servers,
    localId: greeting.value?.id,
    isTeam: isTeam.value,
    partitioned: separations.value.flatMap(({ members }) => members),
  }),
);

/** The devices that should be connected. Outside a team, a member that has left is gone. */
export const devices = computed(() =>
  knownDevices.value.filter(({ member }) => isTeam.value || member?.status !== "left"),
);

export const devicesById = computed(
  () => new Map(knownDevices.value.map((device) => [device.key, device])),
);

export const connectedCount = computed(() => devices.value.filter(isConnected).length);

/**
 * @param {PersonInfo} person
 * @returns {Presence}
 */
export function presenceOf(person) {
  if (person.is_removed) return "removed";
  if (!isCurrent.value) return "unknown";
  if (person.online && person.reachable) return person.away ? "away" : "online";
  // A node that is connected gets the person's messages, even if they have no client open.
  const reached = person.devices.filter(({ id, host }) => {
    const device = devicesById.value.get(host ?? id);
    return device && isConnected(device);
  });
  if (person.kind === "owner" && reached.some(({ host }) => !host)) return "idle";
  const states = person.devices.map(({ id, host }) => devicesById.value.get(host ?? id)?.state);
  return reached.length === 0 && states.includes("unreachable") ? "unreachable" : "offline";
}

/**
 * Name the person or the server that hosts someone.
 *
 * @param {PersonInfo} person
 */
export function hostName(person) {
  if (person.host) return safeName(person.host);
  const device = devicesById.value.get(person.devices[0]?.id);
  if (device?.serverName) return `the server ${safeName(device.serverName)}`;
  return device?.person ? safeName(device.person.nick) : "someone else";
}

/**
 * Return the name to show for one of a person's devices.
 *
 * A device is on the roster before it has joined the cluster and announced its name, so the
 * member list is more recent than the person's record.
 *
 * @param {DeviceInfo} device
 */
export function deviceName({ id, name, host }) {
  if (host) return `browser access through ${safeName(name ?? host.slice(0, 8))}`;
  return safeName(devicesById.value.get(id)?.name ?? name ?? id.slice(0, 8));
}

/**
 * Say whether a device is running, or when it last was, and which version it has.
 *
 * @param {DeviceInfo} info
 */
export function describeReadiness({ id, host, version }) {
  if (!isCurrent.value) return "";
  const device = devicesById.value.get(host ?? id);
  let state = "Not seen yet";
  if (device && isConnected(device)) state = DEVICE_STATE_LABELS[device.state];
  else if (device?.member) state = `Last seen: ${formatTime(device.member.since)}`;
  const current = versions.value.get(id) ?? version;
  return `${host ? "Host: " : ""}${state}${current ? ` · ${safeName(current)}` : ""}`;
}

/** Reload the devices' versions. The stream of people does not report upgrades. */
export function refreshVersions() {
  if (!isTeam.value) return;
  list("people").then((listed) => {
    const all = listed.flatMap((person) => person.devices);
    versions.value = new Map(all.map(({ id, version }) => [id, version]));
  }, showBackgroundError);
}

/**
 * Name the relays that carry a device's traffic at the moment.
 *
 * @param {Device} device
 */
export function relaysOf({ state, member }) {
  if (state !== "online" || member?.route !== "relay") return [];
  return member.via.filter((name) => members.get(name)?.status === "alive");
}

/**
 * Reload the members on the screen, and some that the node may have forgotten. The stream reports
 * neither new latencies and relays nor forgotten members.
 *
 * @param {string[]} shown
 */
export function refreshMembers(shown) {
  const dead = new Set(nodeStatus.value?.unreachable);
  const doubtful = members
    .values()
    .filter(({ name, status }) => status === "dead" && !dead.has(name))
    .slice(0, MAX_DOUBTFUL);
  reloadMembers([...shown, ...doubtful.map(({ name }) => name)]);
}

/** @param {string[]} [names] The default is all members. */
function reloadMembers(names) {
  const unconfirmed = new Set(names ?? members.values().map(({ name }) => name));
  const listing = follow("members", { names }, (member) => {
    unconfirmed.delete(member.name);
    members.set(member.name, member);
  });
  listing.done.then(
    () => {
      for (const name of unconfirmed) members.delete(name);
    },
    () => {}, // The next connection starts over.
  );
}

onConnect(() => {
  if (members.size > 0) reloadMembers();
  follow("members", { follow: true }, (member) => members.set(member.name, member));
  follow("watch_status", {}, (status) => {
    lastStatus.value = status;
  });
});
