/** The banners below the header, which apply to all conversations. */

import { connectionState } from "../api/client.js";
import { NotificationOffer } from "../conversation/notifications.js";
import { BackfillBanner, DeliveryBanner, RefusalBanners } from "../network/indicators.js";
import { TeamBanners } from "../team/banners.js";
import { Icon } from "../ui/icons.js";
import { html } from "../vendor/preact.js";
import { PartitionNotice } from "./partition.js";

/** @type {Record<string, string>} */
const CONNECTION_PROBLEMS = {
  lost: "Reconnecting…",
  unresponsive: "gossipchat isn’t responding.",
};

export function Banners() {
  const problem = CONNECTION_PROBLEMS[connectionState.value];
  // What we last heard about the rest of the network may no longer be true.
  if (!problem) {
    return html`<${DeliveryBanner} /><${RefusalBanners} /><${TeamBanners} /><${PartitionNotice} /><${BackfillBanner} /><${NotificationOffer} />`;
  }
  return html`<div class="banner connection-banner" role="status">
    <${Icon} name="unlink" class="warn" />
    <span><b>${problem}</b> Messages will be sent automatically.</span>
  </div>`;
}
