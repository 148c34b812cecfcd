/** The moments in a conversation at which contact with other devices was lost and restored. */

import { connectionState, request } from "../api/client.js";
import { openExport } from "../lazy.js";
import { connectedCount } from "../network/state.js";
import { formatClock, safeName } from "../ui/format.js";
import { Icon } from "../ui/icons.js";
import { showBackgroundError } from "../ui/toast.js";
import { html, useEffect, useState } from "../vendor/preact.js";

/** @import { OutageMoment } from "../api/schema.js" */
/** @import { Timeline } from "./timeline.js" */

/**
 * Return the moments that belong among a timeline's loaded messages.
 *
 * @param {string} room
 * @param {string | null} thread
 * @param {Timeline} timeline
 */
export function useOutages(room, thread, { messages, hasNewest }) {
  const [moments, setMoments] = useState(/** @type {OutageMoment[]} */ ([]));
  const since = messages[0]?.time;
  const until = thread || !hasNewest ? messages.at(-1)?.time : undefined;
  const isConnected = connectionState.value === "open";
  // The node learns of an outage when devices return, or when their messages arrive.
  const delayedCount = messages
    .flatMap((message) => [message, ...(message.changes ?? [])])
    .filter(({ is_delayed }) => is_delayed).length;

  useEffect(() => {
    if (!since || !isConnected) return;
    request("outages", { room, since, until }).then(
      // Most conversations have no outages, and need not be rendered again.
      ({ moments: loaded }) =>
        setMoments((shown) => (shown.length || loaded.length ? loaded : shown)),
      showBackgroundError,
    );
  }, [room, since, until, isConnected, delayedCount, connectedCount.value]);

  return hasNewest ? moments : moments.filter(({ time }) => time <= (until ?? ""));
}

/** @param {{moment: OutageMoment, room: string, offersExport: boolean}} props */
export function OutageDivider({ moment, room, offersExport }) {
  const exportIt = () => openExport([room], { since: moment.since, until: moment.time });
  return html`<p class="divider outage ${moment.is_restored ? "restored" : ""}">
    <span>
      <${Icon} name="network" /> ${formatClock(moment.time)} · <bdi>${safeName(moment.text)}</bdi>${" "}
      ${offersExport && html`<button type="button" class="link" onClick=${exportIt}>Export timeline</button>`}
    </span>
  </p>`;
}
