/** The open conversation: its header, banners, messages and composer. */

import { request, write } from "../api/client.js";
import { Composer } from "../conversation/composer.js";
import { draftOf } from "../conversation/draft.js";
import { offerComposer } from "../conversation/focus.js";
import { ConversationIcon, ConversationName } from "../conversation/label.js";
import { MessageList } from "../conversation/message-list.js";
import { NotificationMenuItems } from "../conversation/notifications.js";
import { markRead } from "../conversation/reading.js";
import { renderSpans } from "../conversation/spans.js";
import { TypingIndicator } from "../conversation/typing.js";
import { UnreadBar } from "../conversation/unread-bar.js";
import { openExport, openPerson, openPins, openRoomSettings } from "../lazy.js";
import { StatusPill } from "../network/indicators.js";
import { presenceOf } from "../network/state.js";
import { canArchive, LOBBY, privateRooms } from "../state/conversations.js";
import {
  currentThread,
  openConversation,
  showConversation,
  showConversationList,
  sideThread,
} from "../state/navigation.js";
import { people } from "../state/people.js";
import { roomMembers } from "../state/room-members.js";
import { PRESENCE_LABELS } from "../ui/avatar.js";
import { Button, IconButton } from "../ui/button.js";
import { formatCount, safeName, safeText } from "../ui/format.js";
import { Icon } from "../ui/icons.js";
import { Menu, MenuItem } from "../ui/menu.js";
import { showError } from "../ui/toast.js";
import { html, useLayoutEffect } from "../vendor/preact.js";
import { Banners } from "./banners.js";
import { UnreadElsewhere } from "./sidebar.js";
import { ThreadHeader } from "./threads.js";

/** @import { ConversationInfo } from "../api/schema.js" */

/** @param {{conversation: ConversationInfo, thread: string | null}} props */
export function ConversationView({ conversation, thread }) {
  const { id, merged_into: group } = conversation;
  useLayoutEffect(() => {
    if (!group) return;
    // Both sides of a partition started this group, so the text has the same readers there.
    for (const each of [thread, sideThread.value])
      draftOf(group, each).text.value ||= draftOf(id, each).text.value;
    showConversation(group, currentThread.value);
  }, [id, group]);

  return html`
    <${thread ? ThreadHeader : Header} conversation=${conversation} thread=${thread} />
    <${Banners} conversation=${conversation} />
    <${UnreadBar} conversation=${conversation} thread=${thread} />
    <${MessageList} conversation=${conversation} thread=${thread} />
    <${PostingLimit} conversation=${conversation} />
    <${JoinPrompt} conversation=${conversation} />
    <div class="conversation-footer">
      <${Composer} conversation=${conversation} thread=${thread} />
      <${TypingIndicator} conversationId=${conversation.id} />
    </div>
  `;
}

/** @param {{conversation: ConversationInfo, thread: string}} props */
export function ThreadPanel({ conversation, thread }) {
  return html`
    <${ThreadHeader} conversation=${conversation} thread=${thread} isBeside />
    <${UnreadBar} conversation=${conversation} thread=${thread} />
    <${MessageList} conversation=${conversation} thread=${thread} />
    <div class="conversation-footer"><${Composer} conversation=${conversation} thread=${thread} /></div>
  `;
}

/** @param {{conversation: ConversationInfo}} props */
function Header({ conversation }) {
  const isDirect = conversation.kind === "direct";
  const person = people.get(conversation.person);
  const isSilent = conversation.is_muted || conversation.notify === "none";
  const canAdd =
    conversation.is_joined && (conversation.kind === "public" || conversation.is_moderator);
  const canClose =
    conversation.is_joined && (conversation.kind !== "private" || conversation.is_group);

  function close() {
    request("part", { room: conversation.id }).catch(showError);
    showConversation(LOBBY);
  }

  return html`<header class="sheet-header conversation-header">
    <${IconButton} icon="left" label="Back" class="back phone-only" onClick=${showConversationList} />
    <${UnreadElsewhere} />
    <div class="conversation-title">
      <h1><${ConversationIcon} conversation=${conversation} /><${ConversationName} conversation=${conversation} /></h1>
      <${Menu} label="Conversation options" icon="down">
        ${person && html`<${MenuItem} icon="people" onSelect=${() => openPerson(person)}>View profile<//>`}
        ${canAdd && html`<${MenuItem} icon="plus" onSelect=${() => openRoomSettings(conversation)}>Add people<//>`}
        ${!isDirect && html`<${MenuItem} icon="sliders" onSelect=${() => openRoomSettings(conversation)}>Members and settings<//>`}
        <${MenuItem} icon="pin" onSelect=${() => openPins(conversation)}>Pinned messages<//>
        <${MenuItem} icon="download" onSelect=${() => openExport([conversation.id])}>Export timeline<//>
        ${conversation.unread > 0 && html`<${MenuItem} icon="check" onSelect=${() => markRead(conversation)}>Mark as read<//>`}
        ${canClose && html`<${MenuItem} icon="leave" onSelect=${close}>${isDirect || conversation.is_group ? "Close conversation" : "Leave room"}<//>`}
        <hr />
        <${NotificationMenuItems} conversation=${conversation} />
      <//>
    </div>
    <p class="topic grow truncate" dir="auto" data-typed=${isDirect ? undefined : conversation.topic}>${isDirect ? describePerson(conversation) : renderSpans(conversation.topic_spans)}</p>
    <div class="row desktop-only">
      <${RoomMembersButton} conversation=${conversation} />
      <${IconButton} icon="pin" label="Pinned messages" onClick=${() => openPins(conversation)} />
      <${Menu} label="Notifications" icon=${isSilent ? "bellOff" : "bell"}>
        <${NotificationMenuItems} conversation=${conversation} />
      <//>
    </div>
    <${StatusPill} />
  </header>`;
}

/** @param {{conversation: ConversationInfo}} props */
function RoomMembersButton({ conversation }) {
  const open = () => openRoomSettings(conversation);
  if (conversation.kind === "direct") {
    return html`<${IconButton} icon="info" label="Profile" onClick=${open} />`;
  }
  const count = (privateRooms.get(conversation.id)?.members ?? roomMembers.value).length;
  const label = `${formatCount(count, "member")}. Show members and settings`;
  return html`<button type="button" class="room-members" aria-label=${label} title=${label} onClick=${open}>
    <${Icon} name="people" />${count}
  </button>`;
}

/** @param {ConversationInfo} conversation */
function describePerson(conversation) {
  const person = people.get(conversation.person);
  if (!person) return null;
  if (person.is_removed) return "No longer here";
  const presence = presenceOf(person);
  if (presence === "unknown") return null;
  if (presence === "away") return `Away: ${safeText(person.away ?? "")}`;
  return (
    PRESENCE_LABELS[presence] + (presence === "online" ? "" : " · will see your messages later")
  );
}

/**
 * Say who cannot post. This is not a banner, because any warning would hide that.
 *
 * @param {{conversation: ConversationInfo}} props
 */
function PostingLimit({ conversation }) {
  const { id, kind, is_archived, is_restricted } = conversation;
  if (!is_archived && !is_restricted) return null;
  const mayRestore = is_archived && canArchive(conversation);
  const restore = () => write("archive", { room: id, archived: false }).catch(showError);
  const who = ` Only ${kind === "public" ? "an" : "a room"} admin can restore it.`;
  const archived = `This room is archived.${mayRestore ? "" : who}`;
  return html`<div class="row join-prompt" role="status">
    <span class="grow">${is_archived ? archived : "Only admins can post in this room."}</span>
    ${mayRestore && html`<${Button} onClick=${restore}>Restore<//>`}
  </div>`;
}

/** @param {{conversation: ConversationInfo}} props */
function JoinPrompt({ conversation }) {
  const { kind, is_joined, is_archived } = conversation;
  if (kind !== "public" || is_joined || is_archived) return null;

  function join() {
    draftOf(conversation.id, null).notice.value = null; // It may explain how to join.
    openConversation(conversation.id, { joins: true });
    offerComposer();
  }

  return html`<div class="row join-prompt">
    <span class="grow">You’re previewing <b>${safeName(conversation.name)}</b>.</span>
    <${Button} variant="primary" onClick=${join}>Join room<//>
  </div>`;
}
