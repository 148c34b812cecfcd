/** The node's warnings, as banners and as a list. */

import { withoutShellHints } from "../api/connection.js";
import { load, store } from "../state/storage.js";
import { Banner } from "../ui/banner.js";
import { Note } from "../ui/controls.js";
import { formatTime, safeName } from "../ui/format.js";
import { html, signal } from "../vendor/preact.js";
import { nodeStatus, warnings } from "./state.js";

/** @import { StatusWarning } from "../api/schema.js" */

/** The warnings that have banners of their own in `team/banners.js`, with buttons that fix them. */
const WITH_OWN_BANNER = [
  "team_change_undone",
  "leave_requested",
  "nick_disputed",
  "recovery_key_stored",
];

/** The warnings that are not critical, but must not wait behind other notices. */
const URGENT = ["device_added"];

/** The key of the added devices that were dismissed. Their warnings last for days. */
const KNOWN_DEVICES = "known devices";

/** @returns {string[]} */
const knownDevices = () => load(KNOWN_DEVICES) ?? [];

/** The IDs of the dismissed warnings. One that ends and returns is shown again. */
const dismissed = signal(/** @type {string[]} */ ([]));
nodeStatus.subscribe((status) => {
  const ids = status?.warnings.map(({ id }) => id);
  if (ids) dismissed.value = dismissed.peek().filter((id) => ids.includes(id));
});

/**
 * The banners of the warnings, the most important first.
 *
 * @param {string | undefined} room The name of the open conversation, if there is one.
 */
export function warningBanners(room) {
  const shown = warnings.value
    .filter(({ code, is_quiet }) => !is_quiet && !WITH_OWN_BANNER.includes(code))
    .filter(({ code }) => code !== "went_offline") // The status pill states it.
    .filter(({ is_room_only, rooms }) => !is_room_only || !room || rooms.includes(room))
    .filter(({ id }) => !dismissed.value.includes(id) && !knownDevices().includes(id));
  const lesser = shown.filter(({ severity }) => severity !== "critical");
  return {
    critical: shown.filter(({ severity }) => severity === "critical").map(warningBanner),
    urgent: lesser.filter(({ code }) => URGENT.includes(code)).map(warningBanner),
    others: lesser.filter(({ code }) => !URGENT.includes(code)).map(warningBanner),
  };
}

/** Every warning, including dismissed ones, with what to do about it. */
export function WarningList() {
  return warnings.value.map(
    (
      warning,
    ) => html`<${Note} key=${warning.id} icon=${isCalm(warning) ? "info" : "warning"} isWarning=${!isCalm(warning)}>
      <span class="listed-warning">
        <span>${warningText(warning)}</span>
        <span>${withCode(warning.advice)}</span>
        <span class="small dim">Since ${formatTime(warning.since_ms)} · <code>${warning.code}</code></span>
      </span>
    <//>`,
  );
}

/**
 * Return whether a warning has no alarming color. Being offline is part of a laptop's day.
 *
 * @param {StatusWarning} warning
 */
function isCalm({ severity, code }) {
  return severity === "info" || code === "offline";
}

/** @param {StatusWarning} warning */
function warningBanner(warning) {
  const { id, code, severity, since_ms: since } = warning;
  const dismiss = () => {
    if (code === "device_added") store(KNOWN_DEVICES, [...knownDevices(), id]);
    dismissed.value = [...dismissed.value, id];
  };
  return html`<${Banner}
    icon=${isCalm(warning) ? "info" : "warning"}
    isInfo=${isCalm(warning)}
    class="warning-banner ${code.replaceAll("_", "-")}-banner"
    onDismiss=${code === "device_removed" ? undefined : dismiss}
  >
    ${warningText(warning)}
    ${severity === "critical" && html` <span class="since">Since ${formatTime(since)}.</span>`}
  <//>`;
}

/** @param {StatusWarning} warning */
function warningText({ summary, text }) {
  const headingLength = summary.length + 1;
  const detail = withoutShellHints(text.slice(headingLength).trim());
  return html`<b>${safeName(text.slice(0, headingLength))}</b> ${withCode(detail)}`;
}

/** @param {string} text A text from the node, which puts commands between backticks. */
function withCode(text) {
  return safeName(text)
    .split("`")
    .map((part, index) => (index % 2 ? html`<code>${part}</code>` : part));
}
