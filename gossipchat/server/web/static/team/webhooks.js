/** The webhooks of a room, in its settings. */

import { request } from "../api/client.js";
import { connectedCount } from "../network/state.js";
import { team } from "../state/team.js";
import { Button } from "../ui/button.js";
import {
  CopyButton,
  ErrorMessage,
  Note,
  useAction,
  useInitialFocus,
  useLoaded,
} from "../ui/controls.js";
import { confirmAction, Dialog, DialogActions, openDialog } from "../ui/dialog.js";
import { formatCount, formatTime, safeName, safeText } from "../ui/format.js";
import { TextField } from "../ui/text-field.js";
import { html, useEffect, useState } from "../vendor/preact.js";
import { HostChoice, reachableServers } from "./host-choice.js";
import { requireText } from "./name-fields.js";

/** @import { NewWebhook, WebhookInfo } from "../api/schema.js" */

const POLL_INTERVAL_MS = 2000;

/**
 * Someone who cannot add webhooks still sees any that are on their own computer.
 *
 * @param {{room: string, isPrivate: boolean, canAdd: boolean}} props
 */
export function RoomWebhooks({ room, isPrivate, canAdd }) {
  const listed = useLoaded(() => request("webhooks", { room }));
  const { run, error } = useAction();
  const { webhooks = [], warnings = [] } = listed.value ?? {};

  // The node does not stream webhooks. Asking their hosts is slow, so it is repeated only
  // when a device comes or goes, and while there is a problem.
  const hasProblem = webhooks.some(({ problem }) => problem);
  useEffect(() => {
    const timer = setTimeout(listed.reload, POLL_INTERVAL_MS);
    return () => clearTimeout(timer);
  }, [connectedCount.value, hasProblem && listed.value]);

  /** @param {WebhookInfo} webhook */
  async function remove({ id, node, created }) {
    const when = created ? "" : ` If ${safeName(node)} is off, that happens when it reconnects.`;
    const isConfirmed = await confirmAction({
      title: "Remove this webhook?",
      body: `Its URL will stop working for good.${when} The alerts that it posted will stay.`,
      action: "Remove",
    });
    if (!isConfirmed) return;
    await request("remove_webhook", { webhook: id });
    await listed.reload();
  }

  const row = (/** @type {WebhookInfo} */ webhook) => html`<li key=${webhook.id}>
    <span class="grow">
      <bdi>${safeName(webhook.nick)}</bdi>
      <small>On <bdi>${safeName(webhook.node)}</bdi>${webhook.created && `, added ${formatTime(webhook.created)}`}${webhook.refused > 0 && `, ${formatCount(webhook.refused, "alert")} refused`}</small>
      ${webhook.problem && html`<small class=${webhook.is_removal_pending ? "" : "error"}>This webhook ${safeText(webhook.problem)}.</small>`}
    </span>
    ${!webhook.is_removal_pending && html`<${Button} aria-label="Remove the webhook ${safeName(webhook.nick)}" onClick=${() => run(() => remove(webhook))}>Remove<//>`}
  </li>`;
  const add = () => openDialog(AddWebhookDialog, { room, isPrivate, onAdded: listed.reload });
  if (!canAdd && webhooks.length === 0) return null;
  return html`<h3>Webhooks</h3>
    <${ErrorMessage} text=${error ?? listed.error} />
    ${warnings.map((text) => html`<${Note} icon="warning" isWarning>${safeText(text)}<//>`)}
    ${webhooks.length > 0 && html`<ul class="item-list webhook-list">${webhooks.map(row)}</ul>`}
    ${canAdd && html`<div class="row"><${Button} icon="plus" onClick=${add}>Add a webhook<//></div>`}`;
}

/** @param {{room: string, isPrivate: boolean, onAdded: () => void, onClose: () => void}} props */
function AddWebhookDialog({ room, isPrivate, onAdded, onClose }) {
  const [nick, setNick] = useState("alerts");
  const servers = team.value?.servers ?? [];
  // Unlike this computer, a server stays on.
  const suggested = reachableServers().at(0) ?? servers.find(({ online }) => online);
  const [server, setServer] = useState(suggested?.id ?? null);
  const [added, setAdded] = useState(/** @type {NewWebhook | null} */ (null));
  const { onSubmit, error, isBusy } = useAction();

  async function add() {
    const fields = {
      room,
      nick: requireText(nick, "a name to post as"),
      server,
      confirm: isPrivate,
    };
    setAdded(await request("add_webhook", fields));
    onAdded();
  }

  const chosen = servers.find(({ id }) => id === server);
  const host = chosen ? `the server ${safeName(chosen.name)}` : "this computer";
  const form = html`<form class="dialog-body stack" onSubmit=${onSubmit(add)}>
    <p>A webhook is a secret URL at which monitoring tools and scripts post alerts, as they would to Slack.</p>
    <${TextField} label="Post as" value=${nick} onValue=${setNick} />
    <${HostChoice} legend="Where should it run?" value=${server} onValue=${setServer} />
    ${servers.length > 0 && html`<p class="small dim">Choose the one nearest to the sender, so that alerts arrive during an outage.</p>`}
    ${
      isPrivate &&
      html`<${Note} icon="warning" isWarning>
      The webhook joins this room as a member. Whoever controls ${host} can then read new messages here.
    <//>`
    }
    <${ErrorMessage} text=${error} />
    <${DialogActions} onCancel=${onClose} type="submit" disabled=${isBusy}>Add webhook<//>
  </form>`;
  return html`<${Dialog} title="Add a webhook" class="add-webhook" onClose=${onClose}>
    ${added ? html`<${WebhookUrl} added=${added} onClose=${onClose} />` : form}
  <//>`;
}

/** @param {{added: NewWebhook, onClose: () => void}} props */
function WebhookUrl({ added, onClose }) {
  return html`<div class="dialog-body stack" ref=${useInitialFocus()}>
    <p>${safeText(added.text)}</p>
    <code class="webhook-url">${safeText(added.url)}</code>
    <div class="dialog-actions">
      <${CopyButton} text=${added.url} label="Copy URL" variant="primary" />
      <${Button} onClick=${onClose}>Done<//>
    </div>
  </div>`;
}
