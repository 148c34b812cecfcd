/** The dialog that exports several conversations as one timeline. */

import { list, nodeNow } from "../api/client.js";
import { conversations } from "../state/conversations.js";
import { nodeDescription } from "../state/own-computer.js";
import { Checkbox, ErrorMessage, Note, Radio, useAction } from "../ui/controls.js";
import { Dialog, DialogActions, openDialog } from "../ui/dialog.js";
import { formatCount, formatNames, formatTimeInput, safeName } from "../ui/format.js";
import { TextField } from "../ui/text-field.js";
import { showToast } from "../ui/toast.js";
import { html, useState } from "../vendor/preact.js";

/** @import { ConversationInfo } from "../api/schema.js" */
/** @typedef {{since: string, until: string}} Period */

const MINUTE_MS = 60_000;
const DEFAULT_LENGTH_MS = 24 * 60 * MINUTE_MS;

/** Time before and after an outage that is suggested too, for its causes and consequences. */
const MARGIN_MS = 30 * MINUTE_MS;

const FORMATS = /** @type {const} */ ([
  { name: "html", extension: "html", label: "Web page, with images" },
  { name: "markdown", extension: "md", label: "Markdown, to paste into a document" },
]);

/**
 * @param {string[]} suggested The conversations to start with. Private ones are only offered.
 * @param {Period} [outage]
 */
export const openExport = (suggested, outage) => openDialog(ExportDialog, { suggested, outage });

/** @param {{suggested: string[], outage?: Period, onClose: () => void}} props */
function ExportDialog({ suggested, outage, onClose }) {
  const now = nodeNow();
  const start = outage ? Date.parse(outage.since) - MARGIN_MS : now - DEFAULT_LENGTH_MS;
  const end = outage ? Math.min(Date.parse(outage.until) + MARGIN_MS, now) : now;
  const [since, setSince] = useState(formatTimeInput(start));
  const [until, setUntil] = useState(formatTimeInput(end));
  const [chosen, setChosen] = useState(suggested.filter((id) => id.startsWith("#")));
  const [format, setFormat] = useState(/** @type {(typeof FORMATS)[number]} */ (FORMATS[0]));
  const { onSubmit, error, isBusy } = useAction();
  const { timeZone } = Intl.DateTimeFormat().resolvedOptions();

  /** @param {ConversationInfo} conversation */
  const rank = ({ id }) => (suggested.includes(id) ? 0 : 1);
  const offered = conversations
    .values()
    .filter(({ id, newest }) => newest > 0 || suggested.includes(id))
    .sort((a, b) => rank(a) - rank(b) || a.name.localeCompare(b.name));
  const publicRooms = offered.filter(({ kind }) => kind === "public");
  const privateOnes = offered.filter(({ kind }) => kind !== "public");
  const revealed = privateOnes.filter(({ id }) => chosen.includes(id)).map(({ name }) => name);

  async function download() {
    const pieces = await list("export", {
      rooms: chosen,
      format: format.name,
      since: new Date(since).toISOString(),
      until: new Date(endOfMinute(until)).toISOString(),
      time_zone: timeZone,
    });
    const texts = pieces.map(({ text }) => text);
    saveFile(`timeline-${until.slice(0, 10)}.${format.extension}`, texts);
    showToast(`Exported ${formatCount(pieces.at(-1)?.messages ?? 0, "message")}.`);
    onClose();
  }

  /** @type {(legend: string, group: ConversationInfo[]) => unknown} */
  function renderGroup(legend, group) {
    const rows = group.map(({ id, name }) => {
      const isChosen = chosen.includes(id);
      const toggle = () =>
        setChosen(isChosen ? chosen.filter((other) => other !== id) : [...chosen, id]);
      return html`<${Checkbox} key=${id} checked=${isChosen} onChange=${toggle}>
        <bdi class="truncate">${safeName(name)}</bdi>
      <//>`;
    });
    if (rows.length === 0) return null;
    return html`<fieldset class="choices"><legend>${legend}</legend><div class="export-rooms">${rows}</div></fieldset>`;
  }

  return html`<${Dialog} title="Export timeline" onClose=${onClose}>
    <form class="dialog-body stack" onSubmit=${onSubmit(download)}>
      <p class="dim">One file with the messages and outages, as ${nodeDescription.value} saw them. Times are in ${timeZone}.</p>
      <${TextField} label="From" type="datetime-local" required value=${since} onValue=${setSince} />
      <${TextField} label="To" type="datetime-local" required value=${until} onValue=${setUntil} />
      ${renderGroup("Rooms", publicRooms)}
      ${renderGroup("Private conversations", privateOnes)}
      ${revealed.length > 0 && html`<${Note} icon="lock" isWarning>Anyone who gets the file can read ${safeName(formatNames(revealed))}.<//>`}
      <fieldset class="choices">
        <legend>Format</legend>
        ${FORMATS.map(
          (each) =>
            html`<${Radio} key=${each.name} name="format" checked=${each === format} onChange=${() => setFormat(each)}>${each.label}<//>`,
        )}
      </fieldset>
      <${ErrorMessage} text=${error} />
      <${DialogActions} onCancel=${onClose} type="submit" disabled=${chosen.length === 0 || isBusy}>${isBusy ? "Exporting…" : "Export"}<//>
    </form>
  <//>`;
}

/**
 * Return the last millisecond of a local minute. When clocks go back, an hour occurs twice, and
 * `Date` would choose the first.
 *
 * @param {string} input The value of a `datetime-local` input.
 */
function endOfMinute(input) {
  const first = Date.parse(input);
  const second = first + 60 * MINUTE_MS;
  return (formatTimeInput(second) === input ? second : first) + MINUTE_MS - 1;
}

/** @type {(name: string, parts: string[]) => void} */
function saveFile(name, parts) {
  const link = document.createElement("a");
  // With its real type, the page could be opened in this origin.
  link.href = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), MINUTE_MS);
}
