/** The ring of devices in the network panel. It is broken where devices are out of reach. */

import { formatNames, safeName } from "../ui/format.js";
import { Icon } from "../ui/icons.js";
import { html } from "../vendor/preact.js";
import { isConnected } from "./devices.js";
import { arcPath, chordPath, pointAt } from "./geometry.js";
import { relaysOf } from "./state.js";

/** @import { Device } from "./devices.js" */
/** @typedef {{device: Device, angle: number}} Place */

const RADIUS = 88;

/** Up to this many devices have an icon and a label. More are drawn as dots. */
const MAX_LABELED = 11;

/** Above this number of devices, each dot stands for several. */
const MAX_DOTS = 100;

/** Pixels from the center of a device to its label. */
const LABEL_OFFSET = 25;

/**
 * @param {object} props
 * @param {Device[]} props.devices The local device must be first.
 * @param {string[]} props.linked The names of the members that this node has a link to.
 * @param {Set<string> | null} props.holders The names of the members that have a message.
 * @param {string} props.figure The text in the center.
 * @param {string} props.caption The text below it.
 */
export function Ring({ devices, linked, holders, figure, caption }) {
  const places = arrange(sample(devices));
  const isLabeled = devices.length <= MAX_LABELED;
  const step = 360 / places.length;

  const arcs = places.map(({ device, angle }, index) => {
    const next = places[(index + 1) % places.length].device;
    return html`<path class=${arcClass(device, next)} d=${arcPath(RADIUS, angle, angle + step)} />`;
  });
  const links = places
    .filter(({ device }) => isConnected(device))
    .filter(({ device }) => isIndirect(device) || linked.includes(device.name))
    .filter(({ angle }) => Math.abs(angle) > step + 1)
    .map(({ device, angle }) => {
      const className = isIndirect(device) ? "arc relayed" : "chord";
      return html`<path class=${className} d=${chordPath(RADIUS, 0, angle, RADIUS * 0.8)} />`;
    });
  const dotRadius = Math.max(1, Math.min(7, (RADIUS * 2.4) / places.length));
  const dots = (isLabeled ? [] : places).map(({ device, angle }) => {
    const { x, y } = pointAt(RADIUS, angle);
    const isMissing = holders && !holders.has(device.name);
    const className = `dot ${device.state} ${isMissing ? "missing" : ""}`;
    return html`<circle class=${className} cx=${x} cy=${y} r=${dotRadius} />`;
  });
  const labeled = isLabeled ? places : [];
  const unnamed = isLabeled ? [] : devices.filter((device) => !isConnected(device));
  const indirect = isLabeled ? [] : devices.filter(isIndirect);
  const hasLabelBelow = labeled.some(({ angle }) => Math.abs(angle) > 170);

  return html`<div
    class="ring ${hasLabelBelow ? "tall" : ""}"
    role="img"
    aria-label="${figure} ${caption}. The table above lists them."
  >
    <svg viewBox="-100 -100 200 200">${links}${arcs}${dots}</svg>
    <div class="ring-center ${devices.length > MAX_DOTS ? "long" : ""}"><b>${figure}</b>${caption}</div>
    ${labeled.map((place) => html`<${RingDevice} ...${place} holders=${holders} />`)}
  </div>
  ${indirect.length > 0 && html`<p class="ring-missing small dim">Via others: ${formatNames(indirect.map(shortName))}</p>`}
  ${unnamed.length > 0 && html`<p class="ring-missing small dim">Missing: ${formatNames(unnamed.map(shortName))}</p>`}`;
}

/** @param {Device} device */
function shortName({ serverName, person, name }) {
  if (!person || person.nick === name) return safeName(serverName ?? name);
  return safeName(`${person.nick}’s ${name}`);
}

/**
 * Choose the devices to draw, so that the gap keeps its share of the ring and never vanishes.
 *
 * @param {Device[]} devices
 */
function sample(devices) {
  if (devices.length <= MAX_DOTS) return devices;
  const stride = Math.ceil(devices.length / MAX_DOTS);
  const groups = [devices.filter(isConnected), devices.filter((device) => !isConnected(device))];
  return groups.flatMap((group) => group.filter((_, index) => index % stride === 0));
}

/** @param {{device: Device, holders: Set<string> | null}} props */
function DeviceCircle({ device, holders }) {
  return html`<span class="device-circle ${device.state} ${device.isLocal ? "local" : ""}">
    <${Icon} name=${device.person ? "laptop" : "server"} />
    ${holders?.has(device.name) && html`<span class="has-message"><${Icon} name="check" /></span>`}
  </span>`;
}

/** @param {{device: Device}} props */
export function DeviceLabel({ device }) {
  const { person, name, isLocal, serverName } = device;
  if (serverName)
    return html`<bdi class="owner">${safeName(serverName)}</bdi> <span class="dim">server</span>`;
  if (!person) return html`<bdi class="owner">${safeName(name)}</bdi>`;
  const you = isLocal && person.is_self ? " (you)" : "";
  return html`<bdi class="owner">${safeName(person.nick)}${you}</bdi>${" "}
    ${name !== person.nick && html`<bdi class="dim">${safeName(name)}</bdi>`}`;
}

/** @param {Device} device */
function isIndirect(device) {
  return isConnected(device) && device.member?.route === "indirect";
}

/**
 * Describe an indirect route to a device, or return null.
 *
 * @param {Device} device
 */
export function routeLabel(device) {
  if (isIndirect(device)) return "via others";
  return relaysOf(device).length > 0 ? "relayed" : null;
}

/** @param {Place & {holders: Set<string> | null}} props */
function RingDevice({ device, angle, holders }) {
  const { x, y } = pointAt(RADIUS, angle);
  const side = sideOf(angle);
  const route = routeLabel(device);
  const position = {
    "--x": `${x}px`,
    "--y": `${y}px`,
    "--label-start": `${Math.abs(x) + LABEL_OFFSET}px`,
  };
  return html`<div class="ring-device" style=${position}>
    <${DeviceCircle} device=${device} holders=${holders} />
    <span class="device-label ${side}">
      <${DeviceLabel} device=${device} />${route && html`<span class="ok">${route}</span>`}
    </span>
  </div>`;
}

/**
 * Place the local device at the top and the disconnected ones at the bottom.
 *
 * @param {Device[]} devices
 * @returns {Place[]} The places in clockwise order, with angles between -180 and 180.
 */
function arrange([local, ...others]) {
  const connected = others.filter(isConnected);
  const rightCount = Math.ceil(connected.length / 2);
  const clockwise = [
    local,
    ...connected.slice(0, rightCount),
    ...others.filter((device) => !isConnected(device)),
    ...connected.slice(rightCount),
  ];
  return clockwise.map((device, index) => {
    const angle = (360 * index) / clockwise.length;
    return { device, angle: angle > 180 ? angle - 360 : angle };
  });
}

/**
 * @param {Device} from
 * @param {Device} to
 */
function arcClass(from, to) {
  if (!isConnected(from) || !isConnected(to)) return "arc broken";
  // This node knows only of its own cut links.
  const isCut = (from.isLocal && isIndirect(to)) || (to.isLocal && isIndirect(from));
  const isRelayed = relaysOf(from).length > 0 || relaysOf(to).length > 0;
  return isCut || isRelayed ? "arc relayed" : "arc";
}

/** @param {number} angle */
function sideOf(angle) {
  if (angle === 0) return "above";
  if (Math.abs(angle) > 170) return "below";
  return angle > 0 ? "right" : "left";
}
