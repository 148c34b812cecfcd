/** The network panel: every device, how it is reached, and whether it has a given message. */

import { conversations } from "../state/conversations.js";
import { closeNetworkPanel, inspectedMessage, isPhone } from "../state/navigation.js";
import { nodeDescription } from "../state/own-computer.js";
import { people } from "../state/people.js";
import { IconButton } from "../ui/button.js";
import { formatCount, formatTime, safeName, safeText } from "../ui/format.js";
import { Icon } from "../ui/icons.js";
import { isComposing, SearchField } from "../ui/text-field.js";
import { html, useEffect, useLayoutEffect, useRef, useState } from "../vendor/preact.js";
import { DEVICE_STATE_LABELS, isConnected } from "./devices.js";
import { receiptOf, useReceiptPolling } from "./receipts.js";
import { DeviceLabel, Ring, routeLabel } from "./ring.js";
import { devices, isCurrent, nodeStatus, refreshMembers, relaysOf, separations } from "./state.js";
import { WarningList } from "./warnings.js";

/** @import { MemberInfo, Message, ReceiptInfo } from "../api/schema.js" */
/** @import { Device } from "./devices.js" */

const REFRESH_INTERVAL_MS = 5000;

/** A longer table is truncated, and gets a filter. */
const MAX_ROWS = 20;

const MAX_PREVIEW_LENGTH = 200;

/** Tags that gossipchat sets for its own use. */
const INTERNAL_TAGS = ["gc", "gc-open", "gc-route", "gc-run"];

/** @param {{banner: unknown}} props */
export function NetworkPanel({ banner }) {
  const heading = useRef(/** @type {HTMLElement | null} */ (null));
  const message = inspectedMessage.value;
  useReceiptPolling(message);

  useLayoutEffect(() => {
    const opener = document.activeElement;
    heading.current?.focus();
    return () => {
      const hasFocus = heading.current?.closest("section")?.contains(document.activeElement);
      if (hasFocus && opener instanceof HTMLElement) opener.focus();
    };
  }, []);

  /** @param {KeyboardEvent} event */
  function closeOnEscape(event) {
    if (event.key !== "Escape" || isComposing(event)) return;
    event.stopPropagation();
    closeNetworkPanel();
  }

  // On a phone, the panel is the whole page.
  return html`<section
    class="sheet side-panel network"
    role=${isPhone.value ? "main" : "complementary"}
    aria-label="Network"
    onKeyDown=${closeOnEscape}
  >
    <div class="sheet-header">
      <h2 ref=${heading} tabindex="-1" aria-level=${isPhone.value ? 1 : 2} class="grow">Network</h2>
      <${IconButton} icon="close" label="Close" onClick=${closeNetworkPanel} />
    </div>
    ${banner}
    <div class="network-body">
      ${message && html`<${MessagePreview} message=${message} />`}
      ${isCurrent.value && devices.value.length > 0 ? html`<${Overview} message=${message} />` : html`<${WarningList} />`}
      ${!isCurrent.value && html`<p class="dim">You’ll see who is online once you’re connected again.</p>`}
      <${Backfill} />
    </div>
  </section>`;
}

/** @param {{message: Message}} props */
function MessagePreview({ message }) {
  const receipt = isCurrent.value && receiptOf(message);
  const sender = message.is_own ? "Your" : `${safeName(message.nick)}’s`;
  const room = safeName(conversations.get(message.conversation)?.name ?? message.room);
  return html`<div class="message-preview">
    <div class="small dim truncate">
      <bdi>${sender}</bdi> message in <bdi>${room}</bdi> · ${formatTime(message.time)}
    </div>
    <div class="truncate">${safeText(message.text.slice(0, MAX_PREVIEW_LENGTH) || (message.attachment?.name ?? ""))}</div>
    ${receipt && html`<div class="small dim">${safeText(receipt.text)}</div>`}
  </div>`;
}

/** @param {{message: Message | null}} props */
function Overview({ message }) {
  const receipt = message ? receiptOf(message) : undefined;
  const holders = receipt ? new Set(receipt.have) : null;
  const shown = devices.value.filter(
    ({ key, name, isLocal }) =>
      !receipt || isLocal || holders?.has(name) || receipt.waiting.includes(key),
  );
  const hasPhones = people.values().some((person) => person.devices?.some(({ host }) => host));
  return html`
    <${DeviceTable} devices=${shown} receipt=${receipt} />
    ${!message && html`<${WarningList} />`}
    <${Ring}
      devices=${shown}
      linked=${nodeStatus.value?.linked ?? []}
      holders=${holders}
      ...${centerText(shown, receipt)}
    />
    ${receipt && hasPhones && html`<p class="small dim">A phone is not counted: it shows what its host has, once it is connected.</p>`}
    ${message && html`<${WarningList} />`}
  `;
}

/**
 * @param {Device[]} shown
 * @param {ReceiptInfo | undefined} receipt
 */
function centerText(shown, receipt) {
  if (!receipt) {
    const count = shown.filter(isConnected).length;
    return { figure: `${count} of ${shown.length}`, caption: "connected" };
  }
  const caption = receipt.members > receipt.of ? "sampled have it" : "devices have it";
  return { figure: `${receipt.have.length} of ${receipt.of}`, caption };
}

/** @param {{devices: Device[], receipt: ReceiptInfo | undefined}} props */
function DeviceTable({ devices, receipt }) {
  const [filter, setFilter] = useState("");
  const matches = devices.filter(
    (device) => !filter || searchText(device).includes(filter.toLowerCase()),
  );
  const connected = matches.filter(isConnected);
  const absent = matches.filter((device) => !isConnected(device));
  const rows = [...absent.sort(compareAbsent), ...connected];
  const shown = rows.slice(0, MAX_ROWS);
  useMemberPolling(shown);
  const isLong = devices.length > MAX_ROWS;
  const filterField = html`<${SearchField}
    label="Filter devices"
    placeholder="Filter by name, address or tag"
    value=${filter}
    onValue=${setFilter}
  />`;
  const row = (/** @type {Device} */ device) =>
    html`<${DeviceRow} key=${device.key} device=${device} receipt=${receipt} />`;
  return html`
    ${(isLong || filter) && filterField}
    <table class="device-table">
      <thead>
        <tr><th>Device</th><th>Status</th>${receipt && html`<th>Message</th>`}</tr>
      </thead>
      <tbody>${shown.map(row)}</tbody>
    </table>
    ${rows.length > MAX_ROWS && html`<p class="small dim">and ${rows.length - MAX_ROWS} more</p>`}
    ${rows.length === 0 && html`<p class="small dim">No matching devices.</p>`}
  `;
}

/**
 * Sort the devices that a warning names first, and then those that went most recently.
 *
 * @param {Device} a
 * @param {Device} b
 */
function compareAbsent(a, b) {
  if (a.state !== b.state) return a.state === "unreachable" ? -1 : 1;
  return minuteOfLoss(b) - minuteOfLoss(a);
}

/** @param {Device} device */
function minuteOfLoss({ member }) {
  return member ? Math.floor(Date.parse(member.since) / 60_000) : 0;
}

/** @param {Device[]} shown */
function useMemberPolling(shown) {
  const latest = useRef(shown);
  latest.current = shown;
  useEffect(() => {
    const refresh = () => refreshMembers(latest.current.map(({ name }) => name));
    refresh();
    const timer = setInterval(refresh, REFRESH_INTERVAL_MS);
    return () => clearInterval(timer);
  }, []);
}

/** @param {{device: Device, receipt: ReceiptInfo | undefined}} props */
function DeviceRow({ device, receipt }) {
  const [isExpanded, setExpanded] = useState(false);
  const route = routeLabel(device);
  const tone = device.state === "unreachable" ? "warn" : "dim";
  return html`<tr>
      <td>
        <button type="button" aria-expanded=${isExpanded} onClick=${() => setExpanded(!isExpanded)}>
          <${DeviceLabel} device=${device} />${route && html` <span class="tag">${route}</span>`}
        </button>
        ${!isConnected(device) && html`<div class="absence small dim">${describeAbsence(device)}</div>`}
      </td>
      <td class=${tone}>${statusText(device)}</td>
      ${receipt && html`<td class=${tone}><${Delivery} device=${device} receipt=${receipt} /></td>`}
    </tr>
    ${
      isExpanded &&
      html`<tr class="device-details">
      <td colspan=${receipt ? 3 : 2}>${detailsOf(device).map((line) => html`<p>${line}</p>`)}</td>
    </tr>`
    }`;
}

/** @param {{device: Device, receipt: ReceiptInfo}} props */
function Delivery({ device, receipt }) {
  if (receipt.have.includes(device.name)) {
    return html`<span class="row dim"><${Icon} name="check" class="ok" />Delivered</span>`;
  }
  if (!receipt.waiting.includes(device.key) || !receipt.is_certain) return "Unknown";
  return html`<span class="row"><${Icon} name="clock" />Waiting</span>`;
}

function Backfill() {
  const backfill = nodeStatus.value?.backfill;
  if (!backfill) return null;
  return html`<p class="small dim">Catching up: about ${formatCount(backfill.remaining, "message")} to go</p>`;
}

/** @param {Device} device */
function statusText({ state, isLocal, member }) {
  if (isLocal) return "–";
  if (state !== "online" || !member?.rtt_ms) return DEVICE_STATE_LABELS[state];
  return member.rtt_ms < 1 ? "<1 ms" : `${Math.round(member.rtt_ms)} ms`;
}

/** @param {Device} device */
function describeAbsence({ name, member }) {
  if (!member) return "Not seen yet";
  // A member can be alive, and yet out of reach for messages.
  const warning = separations.value.find(({ members }) => members.includes(name));
  if (warning && member.status === "alive") return `Since ${formatTime(warning.since_ms)}`;
  // A member that is only remembered from the node's last run has incarnation 0.
  if (member.incarnation === 0) return `Last seen: ${formatTime(member.since)}`;
  return `Since ${formatTime(member.since)}${member.has_seen_go ? "" : " or earlier"}`;
}

/** @param {Device} device */
function detailsOf(device) {
  const { member, name } = device;
  if (!member) return [safeName(name), "Not seen since this node started."];
  const lines = [`${name} · ${member.relayed ? "accepts no connections" : member.address}`];
  const relays = relaysOf(device);
  if (relays.length > 0) lines.push(`Relayed by ${relays.map(labelOfMember).join(", ")}`);
  if (nodeStatus.value?.linked.includes(name))
    lines.push(`Linked directly to ${nodeDescription.value}`);
  return [...lines, ...tagsOf(member)].map(safeName);
}

/** @param {string} name */
function labelOfMember(name) {
  return devices.value.find((device) => device.name === name)?.serverName ?? name;
}

/** @param {MemberInfo} member */
function tagsOf({ tags }) {
  return Object.entries(tags)
    .filter(([tag]) => !INTERNAL_TAGS.includes(tag))
    .map(([tag, value]) => `Tag: ${tag} = ${value}`);
}

/** @param {Device} device */
function searchText({ name, person, member }) {
  const tags = Object.values(member?.tags ?? {});
  return [name, person?.nick, person?.name, member?.address, ...tags].join(" ").toLowerCase();
}
