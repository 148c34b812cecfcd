/** The network's state at a glance: the status pill, backfill and delivery statuses. */

import { connectionState } from "../api/client.js";
import {
  closeNetworkPanel,
  inspectedMessage,
  isNetworkPanelOpen,
  openNetworkPanel,
} from "../state/navigation.js";
import { formatTime, safeText } from "../ui/format.js";
import { Icon } from "../ui/icons.js";
import { html } from "../vendor/preact.js";
import { arcPath, pointAt } from "./geometry.js";
import {
  hasOwnReceipt,
  isUnderway,
  receiptOf,
  useEarlierReceipt,
  useReceiptPolling,
} from "./receipts.js";
import {
  connectedCount,
  devices,
  hasMembers,
  isCurrent,
  isOutOfContact,
  nodeStatus,
  warnings,
} from "./state.js";

/** @import { Message, StatusWarning } from "../api/schema.js" */

/** Above this number of devices, the segments of a `Gauge` would be too small to see. */
const MAX_SEGMENTS = 12;

const GAUGE_RADIUS = 7.6;

const DELIVERY_LABELS = {
  saved: "Saved",
  sent: "Sent",
  at_host: "Delivered to their host",
  delivered: "Delivered",
};

/** A backfill of fewer entries is over before its banner could be read. */
const MIN_SHOWN_BACKFILL = 1000;

export function StatusPill() {
  const { label, detail, isWarning } = summarize();
  const isOpen = isNetworkPanelOpen.value;
  const connected = isCurrent.value ? connectedCount.value : 0;
  return html`<button
    type="button"
    class="status-pill ${isWarning ? "warning" : ""}"
    title="Show network"
    aria-expanded=${isOpen}
    onClick=${() => (isOpen ? closeNetworkPanel() : openNetworkPanel())}
  >
    <${Gauge} count=${connected} total=${devices.value.length} hasCenter />
    <span>${label}${detail && html`<span class="detail desktop-only"> ${detail}</span>`}</span>
  </button>`;
}

export function BackfillBanner() {
  const backfill = nodeStatus.value?.backfill;
  if (!backfill || backfill.received + backfill.remaining < MIN_SHOWN_BACKFILL) return null;
  // Only the text is a live region, so that screen readers do not announce every step.
  return html`<div class="banner info backfill-banner">
    <${Icon} name="clock" class="ok" />
    <span class="grow" role="status"><b>Catching up…</b> Some messages haven’t arrived yet.</span>
    <progress aria-label="History received" max="100" value=${backfill.percent} />
    <span aria-hidden="true">${backfill.percent}%</span>
  </div>`;
}

/**
 * How far one of the user's messages got. Earlier messages show this only until they have been
 * delivered, so that a conversation is not cluttered with check marks.
 *
 * @param {object} props
 * @param {Message} props.message
 * @param {boolean} props.isLatest Whether it is the user's newest message.
 * @param {boolean} props.isLastOfFeed Whether it is the newest one in its feed.
 */
export function DeliveryStatus({ message, isLatest, isLastOfFeed }) {
  // A receipt covers only earlier messages in the same feed, and a restore begins a new feed.
  const receipt = receiptOf(message);
  const isPolled = isLatest || (isLastOfFeed && receipt !== undefined);
  useReceiptPolling(isPolled ? message : null);
  useEarlierReceipt(!isPolled && isUnderway(receipt) ? message : null);
  const isInspected = inspectedMessage.value?.id === message.id;
  if (!isLatest && !isInspected && !hasOwnReceipt(message)) return null;
  if (!receipt) return null;
  const { state, is_complete: isComplete } = receipt;
  // A mark that vanished when the node restarts would look like a delivery.
  const isWatched = isPolled && !isComplete && state !== "saved";
  if (!isLatest && !isInspected && !isWatched && !isUnderway(receipt)) return null;
  // "Delivered" stays true, but a count that cannot be updated would look like a stuck message.
  if (!isComplete && !isCurrent.value) return null;

  const count = receipt.have.length;
  const icon = isComplete
    ? html`<${Icon} name="delivered" class="ok" />`
    : html`<${Icon} name="check" />`;
  const content =
    state === "partial"
      ? html`<${Gauge} count=${count} total=${receipt.of} />${count} of ${receipt.of}`
      : html`${icon}${DELIVERY_LABELS[state]}`;
  return html`<button
    type="button"
    class="delivery"
    title=${safeText(receipt.text)}
    tabindex=${isLatest ? 0 : -1}
    aria-expanded=${isInspected}
    onClick=${() => (isInspected ? closeNetworkPanel() : openNetworkPanel(message))}
  >${content}</button>`;
}

/**
 * A small ring with a segment for each device that was reached, and a dot for each other one.
 *
 * @param {{count: number, total: number, hasCenter?: boolean}} props
 */
function Gauge({ count, total, hasCenter }) {
  const slots = Math.max(1, Math.min(total, MAX_SEGMENTS));
  const filled = Math.floor((slots * count) / Math.max(1, total));
  const step = 360 / slots;
  const gap = hasCenter && slots > 1 ? 4 : 0;
  const shapes = Array.from({ length: slots }, (_, slot) => {
    const from = (slot - filled / 2) * step;
    if (slot < filled) {
      return html`<path d=${arcPath(GAUGE_RADIUS, from + gap, from + step - gap + 1)} />`;
    }
    const { x, y } = pointAt(GAUGE_RADIUS, from + step / 2);
    return html`<circle cx=${x} cy=${y} r="1.4" />`;
  });
  return html`<svg class="gauge" viewBox="-10 -10 20 20" aria-hidden="true">
    ${shapes}${hasCenter && count > 0 && html`<circle class="center" r="2.8" />`}
  </svg>`;
}

/** @returns {{label: string, detail?: string, isWarning?: boolean}} */
function summarize() {
  if (!isCurrent.value) {
    const label = connectionState.value === "unresponsive" ? "Not responding" : "Reconnecting…";
    return { label, isWarning: isOutOfContact.value };
  }
  if (!hasMembers.value) return { label: "Connecting…" };
  const shown = warnings.value.filter((each) => !each.is_quiet && !each.is_room_only);
  const outage = shown.find(({ severity }) => severity === "critical");
  if (outage?.code === "offline") return { label: "Offline" };
  if (outage) return { label: labelOf(outage), isWarning: true };
  const departure = shown.find(({ code }) => code === "went_offline");
  if (departure) {
    return {
      label: `${departure.name_count} went offline`,
      detail: formatTime(departure.since_ms),
    };
  }
  if (connectedCount.value <= 1) return { label: "No one else online" };
  return {
    label: "Connected",
    detail: `${connectedCount.value} of ${devices.value.length} devices`,
  };
}

/** @param {StatusWarning} outage */
function labelOf({ code, name_count: count, is_separation: isSeparation }) {
  if (code !== "partition" && code !== "server_unreachable") return "Not delivering";
  // The members may be connected at the moment, and may not be at fault.
  if (!isSeparation) return "Connection unstable";
  return code === "partition" ? `${count} unreachable` : "Server unreachable";
}
