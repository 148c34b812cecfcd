/** The status of other people's files on the node, and saving them from there. */

import { follow, onConnect, request } from "../../api/client.js";
import { showError } from "../../ui/toast.js";
import { signal, useComputed } from "../../vendor/preact.js";

/** @import { AttachmentInfo, FileStatusInfo } from "../../api/schema.js" */

/** The node reports the changes of this many files. */
const MAX_STATUSES = 4096;

/**
 * The statuses that have changed since their messages were loaded, by message ID.
 *
 * @type {Map<string, FileStatusInfo>}
 */
const statuses = new Map();
const revision = signal(0);

/**
 * The files to save as soon as the node has them, by message ID.
 *
 * @type {Map<string, AttachmentInfo>}
 */
const wanted = new Map();

/**
 * Return a file's current status. The component must be keyed by its message.
 *
 * @param {AttachmentInfo} attachment
 */
export function useFileStatus({ status }) {
  const changed = useComputed(() => {
    revision.value; // Reading it subscribes to changes.
    return statuses.get(status.id);
  });
  return changed.value ?? status;
}

/** @param {FileStatusInfo} status */
export const isFetching = ({ state }) => state === "searching" || state === "downloading";

/** @param {FileStatusInfo} status */
export const hasFailed = ({ state }) => state === "unavailable" || state === "failed";

/**
 * Have the node fetch a file from other members, unless it has the file.
 *
 * @param {AttachmentInfo} attachment
 */
export function fetchFile({ status }) {
  request("fetch_file", { target: status.id }).then(handleStatus, (error) => {
    wanted.delete(status.id);
    showError(error);
  });
}

/**
 * Fetch a file and then save it. The browser would show neither progress nor errors while
 * the node is fetching.
 *
 * @param {AttachmentInfo} attachment
 */
export function download(attachment) {
  wanted.set(attachment.status.id, attachment);
  fetchFile(attachment);
}

/** @param {AttachmentInfo} attachment */
export function cancelDownload({ status }) {
  wanted.delete(status.id);
  request("cancel_fetch", { target: status.id }).then(handleStatus, showError);
}

/** @param {FileStatusInfo} status */
function handleStatus(status) {
  statuses.delete(status.id);
  statuses.set(status.id, status);
  const [oldest] = statuses.keys();
  if (statuses.size > MAX_STATUSES) statuses.delete(oldest);
  revision.value += 1;

  const attachment = wanted.get(status.id);
  if (!attachment || status.state !== "stored") return;
  wanted.delete(status.id);
  const link = document.createElement("a");
  link.href = `${attachment.url}?download=1`;
  link.download = attachment.name;
  link.click();
}

onConnect(() => {
  // A new connection reloads the messages, along with their statuses.
  statuses.clear();
  revision.value += 1;
  follow("watch_files", {}, handleStatus);
  for (const attachment of wanted.values()) fetchFile(attachment);
});
