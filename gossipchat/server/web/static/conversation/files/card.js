/** The card that shows a file's name and the progress of its transfer. */

import { IconButton } from "../../ui/button.js";
import { safeName } from "../../ui/format.js";
import { Icon } from "../../ui/icons.js";
import { errorText } from "../../ui/toast.js";
import { html } from "../../vendor/preact.js";
import { describeCopies, formatSize, splitName } from "./describe.js";
import { cancelDownload, download, hasFailed, isFetching } from "./downloads.js";

/** @import { AttachmentInfo, FileStatusInfo } from "../../api/schema.js" */

/** @param {{name: string}} props */
export function FileName({ name }) {
  const { stem, extension } = splitName(name);
  return html`<span class="file-name" title=${stem + extension}><bdi class="truncate">${stem}</bdi><bdi>${extension}</bdi></span>`;
}

/** @param {{name: string, tile?: unknown, action?: unknown, children?: unknown}} props */
export function FileCard({ name, tile, action, children }) {
  return html`<div class="file-card">
    ${tile ?? html`<span class="tile"><${Icon} name="file" /></span>`}
    <div class="grow"><${FileName} name=${name} />${children}</div>
    ${action}
  </div>`;
}

/**
 * A progress bar. Screen readers can query it, but do not announce every change.
 *
 * @param {{label: string, bytes: number, size: number}} props
 */
export function Progress({ label, bytes, size }) {
  return html`<div aria-live="off">
    <progress aria-label=${label} max=${size || 1} value=${bytes} />
    <p class="file-details"><span>${formatSize(bytes)} of ${formatSize(size)}</span><span>${label}</span></p>
  </div>`;
}

/** @param {{attachment: AttachmentInfo, status: FileStatusInfo, isOwn?: boolean, note?: string}} props */
export function DownloadCard({ attachment, status, isOwn, note }) {
  const { name, size } = attachment;
  const action = html`<${DownloadButton} attachment=${attachment} status=${status} />`;
  const label = status.state === "searching" ? "Looking for a copy…" : "Downloading";
  const details = isFetching(status)
    ? html`<${Progress} label=${label} bytes=${status.received_bytes} size=${size} />`
    : html`<p class="file-details">
        <span>${formatSize(size)}</span>${note && html`<span>${note}</span>`}
        ${isOwn && html`<${Copies} status=${status} />`}
      </p>`;
  return html`<${FileCard} name=${name} action=${action}>
    ${details}
    ${hasFailed(status) && html`<p class="file-problem small warn">${describeFailure(status)}</p>`}
  <//>`;
}

/** @param {{status: FileStatusInfo}} props */
export function Copies({ status }) {
  const text = describeCopies(status);
  if (!text) return null;
  return html`<span class="file-copies ${status.copies ? "" : "warn"}">
    <${Icon} name=${status.is_safe ? "shield" : "laptop"} />${text}
  </span>`;
}

/**
 * One button downloads, cancels and retries, so that it keeps the focus throughout.
 *
 * @param {{attachment: AttachmentInfo, status: FileStatusInfo}} props
 */
function DownloadButton({ attachment, status }) {
  const name = safeName(attachment.name);
  if (isFetching(status)) {
    return html`<${IconButton} icon="close" label="Cancel download of ${name}" onClick=${() => cancelDownload(attachment)} />`;
  }
  const [icon, verb] = hasFailed(status) ? ["retry", "Retry"] : ["download", "Download"];
  return html`<${IconButton} icon=${icon} label="${verb} ${name}" onClick=${() => download(attachment)} />`;
}

/** @param {FileStatusInfo} status */
function describeFailure({ state, reason }) {
  return state === "unavailable"
    ? "Unavailable. The devices that have this file are offline, or it has expired."
    : errorText(reason);
}
