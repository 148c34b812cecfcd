/** After a partition: the notice that says who was unreachable, and what they wrote meanwhile. */

import { follow, list, onConnect, request } from "../api/client.js";
import { offerComposer } from "../conversation/focus.js";
import { MessageItem } from "../conversation/message.js";
import { moveFocus } from "../conversation/message-list.js";
import { onMessage, showMessage } from "../conversation/messages.js";
import { useSeenMessages } from "../conversation/reading.js";
import { continuesGroup } from "../conversation/rows.js";
import { openExport } from "../lazy.js";
import { StatusPill } from "../network/indicators.js";
import { LiveMap } from "../state/live-map.js";
import { currentConversation, showConversation, showPartition } from "../state/navigation.js";
import { Button, IconButton } from "../ui/button.js";
import { formatCount, formatTime, safeName } from "../ui/format.js";
import { Icon } from "../ui/icons.js";
import { showBackgroundError, showError } from "../ui/toast.js";
import { html, signal, useEffect, useLayoutEffect, useRef, useState } from "../vendor/preact.js";

/** @import { Message, PartitionInfo } from "../api/schema.js" */

const PAGE_SIZE = 50;

/** @type {LiveMap<PartitionInfo>} */
const notices = new LiveMap();

/** The partition that the view shows. It stays there even if its notice is withdrawn. */
const opened = signal(/** @type {PartitionInfo | null} */ (null));

/** The notice about the latest partition. An earlier one appears once that has gone. */
export function PartitionNotice() {
  const notice = notices.values().sort((a, b) => b.id - a.id)[0];
  if (!notice) return null;

  function open() {
    opened.value = notice;
    showPartition();
  }

  return html`<div class="banner info partition-notice">
    <${Icon} name="network" class="ok" />
    <span class="grow" role="status">
      <b><bdi>${safeName(notice.text)}</bdi></b>${" "}
      They ${describeActivity(notice)}.
    </span>
    <${Button} variant="primary" aria-label="Catch up on what they wrote" onClick=${open}>Catch up<//>
    <${IconButton} icon="close" label="Dismiss" onClick=${() => dismiss(notice)} />
  </div>`;
}

/** @param {{messages: number, changes?: number}} counts */
function describeActivity({ messages, changes = 0 }) {
  const wrote = messages > 0 && `wrote ${formatCount(messages, "message")}`;
  const changed = changes > 0 && `made ${formatCount(changes, "change")}`;
  return [wrote, changed].filter(Boolean).join(" and ");
}

/** Everything that the other side wrote, by conversation. */
/** @param {{banner: unknown}} props */
export function PartitionView({ banner }) {
  const shown = /** @type {PartitionInfo} */ (opened.value);
  const partition = notices.get(String(shown.id)) ?? shown;
  const { pages, loadMore } = usePartitionMessages(partition);
  const listRef = useRef(/** @type {HTMLElement | null} */ (null));
  const { handleScroll } = useSeenMessages(listRef, {
    isVisible: true,
    find: (id) => [...pages.values()].flat().find((message) => message.id === id),
  });
  useLayoutEffect(() => listRef.current?.focus(), []);

  const [since, until] = [partition.since, partition.until].map((time) => formatTime(time));

  const rooms = partition.conversations.map(({ id }) => id);

  function finish() {
    leavePartitionView();
    dismiss(partition);
  }

  const sections = partition.conversations.map((conversation) => {
    const { id, name, messages: written, changes = 0 } = conversation;
    const total = written + changes;
    const counts = [
      written && formatCount(written, "message"),
      changes && formatCount(changes, "change"),
    ];
    const messages = pages.get(id) ?? [];
    if (messages.length === 0) return null;
    return html`<section key=${id} aria-label=${safeName(name)}>
      <div class="partition-room">
        <h2><bdi>${safeName(name)}</bdi></h2>
        <span class="small dim grow">${counts.filter(Boolean).join(", ")}</span>
        <button type="button" class="link small" onClick=${() => showInConversation(messages[0])}>Show in conversation</button>
      </div>
      ${messages.map(
        (message, index) => html`<${MessageItem}
          key=${message.id}
          message=${message}
          isGrouped=${index > 0 && continuesGroup(messages[index - 1], message)}
          isDirect=${name.startsWith("@")}
          isTabStop=${index === 0}
        />`,
      )}
      ${messages.length < total && html`<${Button} class="partition-more" onClick=${() => loadMore(id)}>Show ${total - messages.length} more<//>`}
    </section>`;
  });

  return html`<header class="sheet-header">
      <${IconButton} icon="left" label="Back" class="back" onClick=${leavePartitionView} />
      <h1 class="grow">Catch up</h1>
      <${IconButton} icon="download" label="Export timeline" onClick=${() => openExport(rooms, partition)} />
      <${StatusPill} />
    </header>
    ${banner}
    <div class="banner info">
      <${Icon} name="network" class="ok" />
      <span class="grow">
        <b><bdi>${safeName(partition.text)}</bdi></b>${" "}
        This is what they wrote ${since === until ? `at ${since}` : `from ${since} to ${until}`}.
      </span>
      <${Button} variant="primary" onClick=${finish}>Done<//>
    </div>
    <div class="message-area">
      <div
        ref=${listRef}
        class="message-list partition-messages"
        role="region"
        aria-label="Messages from the other side"
        tabindex="-1"
        onScroll=${handleScroll}
        onKeyDown=${moveFocus}
      ><div>${sections}</div></div>
    </div>`;
}

/** @param {Message} message An edit or a reaction is shown on the message that it changes. */
function showInConversation(message) {
  if (!message.target) showMessage(message);
  else request("message", { target: message.target }).then(showMessage, showError);
}

export function leavePartitionView() {
  showConversation(currentConversation.value?.id ?? "");
}

/** @param {PartitionInfo} partition */
function dismiss({ id }) {
  request("dismiss_partition", { partition: id }).then(offerComposer, showError);
}

/** @param {PartitionInfo} partition */
function usePartitionMessages(partition) {
  const [pages, setPages] = useState(/** @type {Map<string, Message[]>} */ (new Map()));

  /** @type {(room: string, earlier: Message[]) => Promise<void>} */
  async function load(room, earlier) {
    const query = { partition: partition.id, room, after: earlier.at(-1)?.sort_key };
    const page = await list("partition_messages", { ...query, limit: PAGE_SIZE });
    setPages((current) => new Map(current).set(room, [...earlier, ...page]));
  }

  // Messages that are still arriving can sort anywhere, so the pages start over. The rooms take
  // turns, because a connection has a limited number of streams.
  useEffect(() => {
    (async () => {
      for (const { id } of partition.conversations) await load(id, []);
    })().catch(showBackgroundError);
  }, [partition.id, partition.messages, partition.changes]);

  useEffect(
    () =>
      onMessage(({ updated }) => {
        if (!updated) return;
        /** @param {Message} message */
        const update = (message) => (message.id === updated.id ? updated : message);
        setPages((current) => new Map([...current].map(([id, page]) => [id, page.map(update)])));
      }),
    [],
  );

  /** @param {string} room */
  const loadMore = (room) => load(room, pages.get(room) ?? []).catch(showError);
  return { pages, loadMore };
}

onConnect(() => {
  notices.replace([]);
  follow("partitions", { follow: true }, (notice) => {
    if (notice.is_listed) notices.set(String(notice.id), notice);
    else notices.delete(String(notice.id));
  });
});
