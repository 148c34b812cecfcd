/** One message in a conversation, with its quote, reactions and actions. */

import { request, write } from "../api/client.js";
import { openPerson } from "../lazy.js";
import { DeliveryStatus } from "../network/indicators.js";
import { conversations, unreadIn } from "../state/conversations.js";
import { openConversation, openNetworkPanel, showConversation } from "../state/navigation.js";
import { people, self } from "../state/people.js";
import { Avatar, PersonName } from "../ui/avatar.js";
import { IconButton } from "../ui/button.js";
import { formatClock, formatNames, formatTime, safeName, safeText } from "../ui/format.js";
import { Icon } from "../ui/icons.js";
import { Menu, MenuItem } from "../ui/menu.js";
import { copyText, showError, showToast } from "../ui/toast.js";
import { html, useComputed, useMemo, useState } from "../vendor/preact.js";
import { canEdit } from "./composer.js";
import { copyFocusedMessage, typedText } from "./copying.js";
import { deleteMessage } from "./deleting.js";
import { draftOf } from "./draft.js";
import { EmojiButton } from "./emoji-picker.js";
import { Attachment } from "./files/attachment.js";
import { PendingUpload } from "./files/sending.js";
import { focusComposer } from "./focus.js";
import { copyLink } from "./links.js";
import { jumpToMessage, showMessage } from "./messages.js";
import { discard, retry, revise } from "./outbox.js";
import { markUnread } from "./reading.js";
import { renderSpans, truncateSpans } from "./spans.js";
import { ThreadSummary } from "./thread-summary.js";

/** @import { ChangeInfo, Message, PersonInfo, QuoteInfo } from "../api/schema.js" */
/** @import { Upload } from "./files/uploads.js" */
/** @import { OutboxEntry } from "./outbox.js" */

const QUICK_REACTIONS = ["👍", "👀", "🎉"];

/** A smaller difference between two times means nothing. */
const NOTICEABLE_DELAY_MS = 10_000;

/** Longer messages are truncated, with a button that shows the rest. */
const PREVIEW_LIMITS = { characters: 4000, lines: 40 };

const MAX_NAMES_PER_REACTION = 10;

/**
 * @param {object} props
 * @param {Message} props.message
 * @param {string | null} [props.thread] The thread that the list shows, if it is one.
 * @param {boolean} props.isGrouped Whether the message continues the one above it.
 * @param {boolean} props.isDirect Whether it is a direct message.
 * @param {boolean} props.isTabStop Whether Tab reaches it. The arrow keys reach the rest.
 * @param {boolean} props.isLatestOwn Whether it is the user's newest message.
 * @param {boolean} props.isLastOfFeed Whether it is the user's newest message in its feed.
 */
export function MessageItem({
  message,
  thread = null,
  isGrouped,
  isDirect,
  isTabStop,
  isLatestOwn,
  isLastOfFeed,
}) {
  // The toolbar is rendered on demand, because hundreds of hidden ones would be slow.
  const [isHovered, setHovered] = useState(false);
  const [isFocused, setFocused] = useState(false);
  const known = useComputed(() => people.get(message.sender)).value;
  const sender = known ?? { id: message.sender, nick: message.nick, name: message.name };

  // An edit stands by itself only in Catch up, where it may be what matters most.
  const isCorrection = message.kind === "edit" && Boolean(message.spans?.length);
  if (isCorrection) {
    return html`<article class="message correction" data-id=${message.id} tabindex=${isTabStop ? 0 : -1}>
      <${Header} sender=${sender} time=${message.time} isGrouped=${false} />
      <div class="message-body">
        <p class="correction-label"><${Icon} name="edit" />Edited an earlier message to read:</p>
        <${Text} message=${message} /><${Notes} message=${message} />
      </div>
    </article>`;
  }

  if (message.summary && (message.target || !message.redacted)) {
    return html`<article class="message room-event" data-id=${message.id} tabindex=${isTabStop ? 0 : -1}>
      <${Icon} name="info" />
      <p><bdi class="message-text">${safeText(message.summary)}</bdi> <${Time} time=${message.time} /><${Notes} message=${message} /></p>
    </article>`;
  }

  /** @param {FocusEvent & {currentTarget: Node}} event */
  function handleFocusOut({ currentTarget, relatedTarget }) {
    const isWindowBlurred = currentTarget.contains(document.activeElement);
    const staysInside = relatedTarget instanceof Node && currentTarget.contains(relatedTarget);
    if (!isWindowBlurred && !staysInside) setFocused(false);
  }

  const file =
    message.attachment &&
    html`<${Attachment} message=${message} attachment=${message.attachment} />`;
  // In a thread, it goes without saying that a message answers the first one.
  const quote = thread && message.reply_to === thread ? null : message.quote;
  const isMerelyAnswer = !quote && message.quote?.sender === self.value?.id;
  const isHighlighted = message.is_mention && !isDirect && !isMerelyAnswer;
  return html`<article
    class="message ${isGrouped ? "grouped" : ""} ${message.id === thread ? "starts-thread" : ""} ${isHighlighted ? "mentions-you" : ""}"
    data-id=${message.id}
    tabindex=${isTabStop ? 0 : -1}
    onMouseEnter=${() => setHovered(true)}
    onMouseLeave=${() => setHovered(false)}
    onFocusIn=${() => setFocused(true)}
    onFocusOut=${handleFocusOut}
    onCopy=${(/** @type {ClipboardEvent} */ event) => copyFocusedMessage(event, message)}
  >
    <${Header} sender=${sender} time=${message.time} isGrouped=${isGrouped} />
    <div class="message-body">
      ${quote && html`<${Quote} message=${message} quote=${quote} />`}
      ${file && !message.text ? file : html`<${Text} message=${message} />`}
      <${Notes} message=${message} />
      ${message.thread && !thread && html`<button type="button" class="link message-note" onClick=${() => showMessage(message)}>In a thread</button>`}
      ${known?.is_new_holder && !isGrouped && html`<span class="message-note">This nick used to be someone else’s</span>`}
      ${canEdit(message) && html`<${DeliveryStatus} message=${message} isLatest=${isLatestOwn} isLastOfFeed=${isLastOfFeed} />`}
      ${message.text && file}
      ${message.reactions && html`<${Reactions} message=${message} />`}
      ${!thread && Boolean(message.replies?.count) && html`<${ThreadButton} message=${message} />`}
    </div>
    ${(isHovered || isFocused) && !message.redacted && html`<${Toolbar} message=${message} thread=${thread ?? message.thread ?? null} sender=${known} />`}
  </article>`;
}

/**
 * Typed text that the node has refused or has not confirmed yet.
 *
 * @param {{entry: OutboxEntry, isGrouped: boolean}} props
 */
export function PendingMessage({ entry, isGrouped }) {
  /** @param {(entry: OutboxEntry) => void} action */
  const perform = (action) => () => {
    action(entry);
    focusComposer();
  };
  const reason = safeText(entry.error ?? "").replace(/^Not (sent|saved): /i, "");
  const failure = html`<p class="send-failure" role="alert">
    <span>${entry.editing ? "Edit not saved" : "Not sent"}: ${reason}</span>
    <button type="button" class="link" onClick=${perform(retry)}>Retry</button>
    <button type="button" class="link" onClick=${perform(revise)}>Edit</button>
    <button type="button" class="link" onClick=${perform(discard)}>Delete</button>
  </p>`;
  return html`<article class="message pending ${isGrouped ? "grouped" : ""}">
    ${self.value && html`<${Header} sender=${self.value} time=${entry.time} isGrouped=${isGrouped} />`}
    <div class="message-body">
      <div class="pending-text" dir="auto">${safeText(entry.text)}</div>
      ${entry.error ? failure : html`<span class="message-note"><${Icon} name="clock" />Sending</span>`}
    </div>
  </article>`;
}

/** @param {{upload: Upload}} props */
export function PendingFileMessage({ upload }) {
  if (upload.stage.value === "arrived") return null;
  return html`<article class="message pending">
    ${self.value && html`<${Header} sender=${self.value} time=${upload.record.time} isGrouped=${false} />`}
    <div class="message-body"><${PendingUpload} upload=${upload} /></div>
  </article>`;
}

/** @param {{sender: {id: string, nick: string, kind?: string}, time: string | number, isGrouped: boolean}} props */
function Header({ sender, time, isGrouped }) {
  if (isGrouped) {
    return html`<span class="visually-hidden">${safeName(sender.nick)}</span><${Time} time=${time} />`;
  }
  return html`<${Avatar} person=${sender} />
    <div class="message-header">
      <button type="button" class="sender" tabindex="-1" onClick=${() => openPerson(sender)}><${PersonName} person=${sender} /></button>
      ${sender.kind === "bot" && html`<span class="tag">Bot</span>`}<${Time} time=${time} />
    </div>`;
}

/** @param {{time: string | number}} props */
function Time({ time }) {
  return html`<time>${formatClock(time)}</time>`;
}

/** @param {{message: Message}} props */
function Text({ message }) {
  const [isExpanded, setExpanded] = useState(false);
  const { content, isTruncated } = useMemo(() => {
    const all = message.spans ?? [];
    const shown = isExpanded
      ? { spans: all, isTruncated: false }
      : truncateSpans(all, PREVIEW_LIMITS);
    return {
      content: renderSpans(shown.spans, { isAlert: message.is_alert }),
      isTruncated: shown.isTruncated,
    };
  }, [message, isExpanded]);

  if (message.hidden_by) return html`<${HiddenText} message=${message} />`;
  if (message.redacted) {
    return html`<div class="message-text deleted"><${Icon} name="trash" />This message was deleted.</div>`;
  }
  return html`<div class="message-text kind-${message.kind}" dir="auto" data-typed=${message.text}>${message.kind === "emote" && html`<span data-replaces="">${`${safeName(message.nick)} `}</span>`}${content}</div>
    ${isTruncated && html`<button type="button" class="link message-note" onClick=${() => setExpanded(true)}>Show all</button>`}`;
}

/** @param {{message: Message}} props */
function HiddenText({ message }) {
  const unhide = () => moderate("unhide", message);
  return html`<div class="message-text deleted"><${Icon} name="eyeOff" />Hidden by an admin (<bdi>${safeName(message.hidden_by ?? "")}</bdi>)</div>
    ${mayModerate(message) && html`<button type="button" class="link message-note" onClick=${unhide}>Unhide</button>`}
    ${message.is_own && html`<button type="button" class="link message-note" onClick=${() => deleteMessage(message)}>Delete</button>`}`;
}

/** @param {{message: Message}} props */
function Notes({ message }) {
  const changes = message.changes ?? [];
  const edit = changes.find(({ kind }) => kind === "edit");
  const delayedChanges = changes.filter(({ is_delayed }) => is_delayed);
  const notes = [
    message.is_delayed && html`<${Icon} name="clock" />Delayed, ${describeDelay(message)}`,
    edit && !edit.is_delayed && describeEdit(edit, message),
    message.pinned_by &&
      html`<${Icon} name="pin" />Pinned by <bdi>${safeName(message.pinned_by)}</bdi>`,
    ...delayedChanges.map((change) => html`<${DelayedChange} change=${change} />`),
    message.claimed_time && `The sender’s clock said ${formatTime(message.claimed_time)}`,
    message.fork && "Sent by a copy of this device",
  ];
  return notes.filter(Boolean).map((note) => html`<span class="message-note">${note}</span>`);
}

/** @param {Message} message */
function describeDelay({ written, time, arrived }) {
  const [start, end] = formatDelay(written ?? time, arrived);
  return written ? `written ${start}, arrived ${end}` : `arrived ${end}`;
}

/**
 * Format the two ends of a delay, with seconds if they would look the same.
 * Its length is not given, because that would rest on the sender's clock.
 *
 * @type {(start: string, end: string) => string[]}
 */
function formatDelay(start, end) {
  const isSameMinute = formatTime(start) === formatTime(end);
  return [start, end].map((time) => {
    const seconds = String(new Date(time).getSeconds()).padStart(2, "0");
    return isSameMinute ? `${formatTime(time)}:${seconds}` : formatTime(time);
  });
}

/** @type {(edit: ChangeInfo, message: Message) => string} */
function describeEdit(edit, message) {
  const time = formatTime(edit.time);
  // An edit has no place among the messages, so only its arrival tells what it preceded.
  const arrived = Date.parse(edit.arrived);
  const isFarApart = Math.abs(arrived - Date.parse(edit.time)) > NOTICEABLE_DELAY_MS;
  const wasSeenBefore = arrived - Date.parse(message.arrived) > NOTICEABLE_DELAY_MS;
  if (isFarApart && wasSeenBefore && formatTime(arrived) !== time) {
    return `(edited ${time}, arrived ${formatTime(arrived)})`;
  }
  return time === formatTime(message.time) ? "(edited)" : `(edited ${time})`;
}

/**
 * A change that shows on its message, but arrived after the messages below it.
 *
 * @param {{change: ChangeInfo}} props
 */
function DelayedChange({ change: { text, time, arrived } }) {
  const label = text.replace(/^[a-z]/, (letter) => letter.toUpperCase());
  const [start, end] = formatDelay(time, arrived);
  return html`<span class="delayed-change">
    <${Icon} name="clock" /> <bdi>${safeText(label)}</bdi> ${start}, arrived ${end}
  </span>`;
}

/**
 * The message that a reply answers. Selecting it jumps to that message.
 *
 * @param {{message: Message, quote: QuoteInfo}} props
 */
function Quote({ message, quote }) {
  const author = people.get(quote.sender);
  // Nobody can tell whether an edit had reached the sender of the reply.
  const isEdited = quote.state === "edited";
  const content =
    author && quote.excerpt
      ? html`<${Avatar} person=${author} size=${16} /><b><${PersonName} person=${author} /></b>
          ${isEdited && html`<i>(edited, may have read differently)</i>`}
          <bdi class="truncate">${safeText(quote.excerpt)}</bdi>`
      : html`<${Icon} name="reply" /><bdi class="truncate"><i>${safeText(quote.text)}</i></bdi>`;
  const { conversation, reply_to: parentId } = message;
  if (!parentId || quote.state === "unavailable" || quote.state === "muted") {
    return html`<div class="quote">${content}</div>`;
  }
  return html`<button type="button" class="quote ${isEdited ? "edited" : ""}" onClick=${() => jumpToMessage(conversation, parentId, message.thread)}>
    <span class="visually-hidden">In reply to</span>${content}
  </button>`;
}

/** @param {{message: Message}} props */
function ThreadButton({ message: { conversation, id, replies } }) {
  const unread = useComputed(() => unreadIn(conversations.get(conversation), id)).value;
  return html`<button type="button" class="thread-summary" onClick=${() => showConversation(conversation, id)}>
    <span class="visually-hidden">Open thread: </span><${ThreadSummary} replies=${replies} unread=${unread} />
  </button>`;
}

/** @param {{message: Message}} props */
function Reactions({ message }) {
  const chips = message.reactions?.map(({ emoji, nicks, is_own }) => {
    const names = formatNames(nicks.map(safeName), MAX_NAMES_PER_REACTION);
    return html`<button key=${emoji} type="button" class="reaction" aria-pressed=${is_own} title=${names} onClick=${() => toggleReaction(message, emoji)}>
      <bdi class="truncate">${safeText(emoji)}</bdi> ${nicks.length}
    </button>`;
  });
  return html`<div class="reactions">
    ${chips}
    <${EmojiButton} label="Add reaction" class="reaction" onPick=${(/** @type {string} */ emoji) => toggleReaction(message, emoji)} />
  </div>`;
}

/** @param {{message: Message, thread: string | null, sender: PersonInfo | undefined}} props */
function Toolbar({ message, thread, sender }) {
  /** @param {string} emoji */
  const react = (emoji) => toggleReaction(message, emoji);

  function reply() {
    draftOf(message.conversation, thread).setReplyingTo(message);
    showConversation(message.conversation, thread);
    focusComposer();
  }

  function edit() {
    draftOf(message.conversation, thread).setEditing(message);
    focusComposer();
  }

  const ownItems = html`<${MenuItem} icon="edit" onSelect=${edit}>Edit<//>
    <hr />
    <${MenuItem} icon="trash" isDanger onSelect=${() => deleteMessage(message)}>Delete<//>`;
  const senderItems =
    sender &&
    html`<${MenuItem} icon="chat" onSelect=${() => openConversation(sender.conversation)}>Message ${safeName(sender.nick)}<//>
      <${MenuItem} icon="people" onSelect=${() => openPerson(sender)}>View profile<//>
      <${MenuItem} icon="bellOff" onSelect=${() => mutePerson(sender)}>Mute ${safeName(sender.nick)}<//>`;
  const hideItem = html`<hr />
    <${MenuItem} icon="eyeOff" isDanger onSelect=${() => moderate("hide", message)}>Hide for everyone<//>`;
  return html`<div class="message-toolbar" role="group" aria-label="Message actions">
    ${QUICK_REACTIONS.map((emoji) => html`<button type="button" class="icon-button" aria-label="React with ${emoji}" onClick=${() => react(emoji)}>${emoji}</button>`)}
    <span class="separator" />
    <${EmojiButton} label="Add reaction" onPick=${react} />
    <${IconButton} icon="reply" label="Reply" onClick=${reply} />
    ${!thread && html`<${IconButton} icon="thread" label="Reply in thread" onClick=${() => showConversation(message.conversation, message.id)} />`}
    <${IconButton} icon="info" label="Message info" onClick=${() => openNetworkPanel(message)} />
    <${Menu} label="More actions">
      ${message.text && html`<${MenuItem} icon="copy" onSelect=${() => copyText(typedText(message.text))}>Copy text<//>`}
      <${MenuItem} icon="link" onSelect=${() => copyLink(message)}>Copy link<//>
      <${MenuItem} icon="pin" onSelect=${() => togglePin(message)}>${message.pinned_by ? "Unpin" : "Pin"}<//>
      ${!message.is_own && html`<${MenuItem} icon="clock" onSelect=${() => markUnread(message)}>Mark as unread<//>`}
      ${message.is_own ? ownItems : senderItems}
      ${!message.is_own && mayModerate(message) && hideItem}
    <//>
  </div>`;
}

/**
 * @param {Message} message
 * @param {string} emoji
 */
function toggleReaction(message, emoji) {
  const hasReacted = message.reactions?.some(
    (reaction) => reaction.emoji === emoji && reaction.is_own,
  );
  write(hasReacted ? "unreact" : "react", { target: message.id, text: emoji }).catch(showError);
}

/** @param {Message} message */
function togglePin(message) {
  write(message.pinned_by ? "unpin" : "pin", { target: message.id }).catch(showError);
}

/** @param {Message} message */
function mayModerate(message) {
  return Boolean(conversations.get(message.conversation)?.is_moderator);
}

/**
 * @param {"hide" | "unhide"} action
 * @param {Message} message
 */
function moderate(action, message) {
  write(action, { target: message.id }).then(focusComposer, showError);
}

/** @param {PersonInfo} person */
function mutePerson(person) {
  const text = `Muted ${safeName(person.nick)}. To undo this, open your direct message with them and select the bell.`;
  request("mute", { room: `@${person.id}` }).then(() => showToast(text), showError);
}
