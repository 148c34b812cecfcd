/** Choose the banners below the header. */

import { connectionState } from "../api/client.js";
import { NotificationOffer } from "../conversation/notifications.js";
import { BackfillBanner } from "../network/indicators.js";
import { isOutOfContact } from "../network/state.js";
import { warningBanners } from "../network/warnings.js";
import { lastNode } from "../state/own-computer.js";
import { team } from "../state/team.js";
import {
  accountBanners,
  conversationHints,
  decisionBanners,
  InviteOffer,
  setupBanners,
  teamBanners,
} from "../team/banners.js";
import { Banner } from "../ui/banner.js";
import { formatCount, safeName } from "../ui/format.js";
import { html, useState } from "../vendor/preact.js";
import { PartitionNotice } from "./partition.js";

/** @import { ConversationInfo } from "../api/schema.js" */

/** @type {Record<string, string>} */
const CONNECTION_PROBLEMS = {
  lost: "Reconnecting…",
  unresponsive: "gossipchat isn’t responding.",
};

/**
 * The banner below the header of a conversation or a list of messages.
 *
 * @param {{conversation?: ConversationInfo}} props
 */
export function Banners({ conversation }) {
  return html`<${BannerSlot} candidates=${listBanners(conversation)} />`;
}

/**
 * The banner for any other screen, which leaves out hints and offers.
 *
 * @param {{otherwise?: unknown}} props `otherwise` is a banner that ranks below all problems.
 */
export function ProblemBanners({ otherwise }) {
  const { critical, urgent, others } = warningBanners(undefined);
  const problems = blockingBanners(critical) ?? [
    ...critical,
    ...urgent,
    ...teamBanners(),
    ...others,
    otherwise,
  ];
  return html`<${BannerSlot} candidates=${problems} />`;
}

/**
 * The most important banner, with a button that opens a list of any others.
 *
 * @param {{candidates: unknown[]}} props
 */
function BannerSlot({ candidates }) {
  const [first, ...others] = candidates.filter(Boolean);
  const [isOpen, setOpen] = useState(false);
  if (isOpen && others.length === 0) setOpen(false);
  if (!first) return null;
  const toggle = html`<button
    type="button"
    class="more-banners"
    aria-expanded=${isOpen}
    onClick=${() => setOpen(!isOpen)}
  >${isOpen ? "Show less" : formatCount(others.length, "more notice")}</button>`;
  return html`<div class="banner-slot">
    ${first}${others.length > 0 && toggle}
    ${isOpen && html`<div class="banner-list">${others}</div>`}
  </div>`;
}

/**
 * List the banners, the most important first. Those that do not apply are falsy.
 *
 * @param {ConversationInfo | undefined} conversation
 */
function listBanners(conversation) {
  const { critical, urgent, others } = warningBanners(conversation?.name);
  return (
    blockingBanners(critical) ?? [
      ...critical,
      ...urgent,
      ...(conversation ? decisionBanners(conversation) : []),
      ...teamBanners(conversation),
      PartitionNotice(),
      ...accountBanners(),
      ...others,
      BackfillBanner(),
      ...(conversation ? conversationHints(conversation) : []),
      InviteOffer(),
      NotificationOffer(),
      ...setupBanners(),
    ]
  );
}

/**
 * Return the only banners that matter while this device can do nothing, or else null.
 *
 * @param {unknown[]} critical The banners of the critical warnings.
 */
function blockingBanners(critical) {
  const problem = CONNECTION_PROBLEMS[connectionState.value];
  if (problem && isOutOfContact.value) {
    const { name, startCommand } = lastNode();
    const advice = startCommand
      ? html` If gossipchat has stopped, run <code>${startCommand}</code>.`
      : ` No messages or alerts arrive until this device reaches ${safeName(name ?? location.host)}.`;
    // What we last heard about the rest of the network may no longer be true.
    return [
      html`<${Banner} icon="unlink" class="connection-banner">
        <b>${problem}</b> Messages will be sent automatically.
        ${(connectionState.value === "lost" || !startCommand) && advice}
      <//>`,
    ];
  }
  return team.value?.is_removed ? critical : null;
}
