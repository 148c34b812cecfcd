/** The list of conversations, which is a screen of its own on a phone. */

import { request } from "../api/client.js";
import { commands } from "../conversation/commands.js";
import { focusComposer } from "../conversation/focus.js";
import { ConversationIcon, ConversationName } from "../conversation/label.js";
import { NotificationOffer } from "../conversation/notifications.js";
import { outbox } from "../conversation/outbox.js";
import { markAllRead } from "../conversation/reading.js";
import { openNewMessage, openSearch } from "../conversation/search.js";
import {
  openCreateRoom,
  openDoNotDisturb,
  openHelp,
  openPeople,
  openPreferences,
  openRoomBrowser,
} from "../lazy.js";
import { isCurrent as isNodeCurrent, presenceOf } from "../network/state.js";
import {
  currentConversation,
  currentScreen,
  isConversationSelected,
  isPhone,
  openConversation,
  readingKeys,
  showMentions,
  showThreads,
} from "../state/navigation.js";
import { people, self } from "../state/people.js";
import { ProfileMenuItems, TeamMenu } from "../team/menus.js";
import { Avatar, displayName, PRESENCE_LABELS } from "../ui/avatar.js";
import { IconButton } from "../ui/button.js";
import { Icon, Logo } from "../ui/icons.js";
import { Menu, MenuItem } from "../ui/menu.js";
import { showError } from "../ui/toast.js";
import { html } from "../vendor/preact.js";
import { ProblemBanners } from "./banners.js";
import {
  listedDirectConversations,
  listedRooms,
  unreadConversations,
  unreadForUser,
  unreadReplyCount,
} from "./sections.js";

/** @import { ConversationInfo } from "../api/schema.js" */

/** The node stops counting unread messages just above this number. */
const MAX_BADGE_COUNT = 99;

const SEARCH_SHORTCUT = /Mac|iPhone|iPad/.test(navigator.userAgent) ? "⌘ K" : "Ctrl K";

export function Sidebar() {
  // A phone opens on this list, which has no status pill.
  const isOnlyScreen = isPhone.value && currentScreen.value === "list";
  const role = isPhone.value ? "main" : "navigation";
  return html`<section class="sidebar" role=${role} aria-label="Rooms and direct messages">
    <h1 class="visually-hidden phone-only">Chats</h1>
    <div class="sidebar-header">
      <${Logo} />
      <div class="row grow"><${TeamMenu} /></div>
      <${IconButton} icon="edit" label="New message" class="desktop-only" onClick=${openNewMessage} />
    </div>
    ${isOnlyScreen && html`<${ProblemBanners} otherwise=${NotificationOffer()} />`}
    <button type="button" class="search-button" onClick=${() => openSearch()}>
      <${Icon} name="search" />
      <span class="grow truncate">Search<span class="phone-only"> messages, rooms and people</span></span>
      <kbd class="desktop-only">${SEARCH_SHORTCUT}</kbd>
    </button>
    <div class="sidebar-lists">
      <${ThreadsItem} />
      <div class="desktop-only">
        <button type="button" class="nav-item" aria-current=${currentScreen.value === "mentions"} onClick=${showMentions}>
          <${Icon} name="at" /><span class="grow">Mentions</span>
        </button>
        <button type="button" class="nav-item" onClick=${() => openPeople()}><${Icon} name="people" />People</button>
      </div>
      <${Section} title="Rooms" action="Create a room" onAction=${() => openCreateRoom()} items=${listedRooms.value} />
      <button type="button" class="nav-item quiet" onClick=${openRoomBrowser}><${Icon} name="search" />Browse rooms</button>
      <${Section} title="Direct messages" action="New direct message" onAction=${openNewMessage} items=${listedDirectConversations.value} />
    </div>
    <${ProfileMenu} />
  </section>`;
}

/** The number of unread mentions, direct messages and thread replies, for the phone's tab bar. */
export function MentionBadge() {
  const count = unreadForUser.value;
  return count > 0 && html`<${Badge} count=${count} isForYou meaning="unread for you" />`;
}

/** A phone's sign of unread messages in other conversations. It overlaps the button before it. */
export function UnreadElsewhere() {
  const others = unreadConversations.value.filter(({ id }) => id !== currentConversation.value?.id);
  const forUser = others.reduce((sum, { mentions }) => sum + mentions, unreadReplyCount.value);
  const count = forUser || others.reduce((sum, { unread }) => sum + unread, 0);
  if (!isPhone.value || count === 0) return null;
  return html`<span class="unread-elsewhere">
    <${Badge} count=${count} isForYou=${forUser > 0} meaning="unread elsewhere" />
  </span>`;
}

function ThreadsItem() {
  const count = unreadReplyCount.value;
  return html`<button type="button" class="nav-item ${count > 0 ? "unread" : ""}" aria-current=${currentScreen.value === "threads"} onClick=${showThreads}>
    <${Icon} name="thread" /><bdi class="grow">Threads</bdi>
    ${count > 0 && html`<${Badge} count=${count} isForYou meaning="unread replies" />`}
  </button>`;
}

/** @param {{title: string, action: string, onAction: () => void, items: ConversationInfo[]}} props */
function Section({ title, action, onAction, items }) {
  return html`<div class="section-header">
      <h2 class="grow">${title}</h2>
      <${IconButton} icon="plus" label=${action} onClick=${onAction} />
    </div>
    <ul class="plain-list">
      ${items.map((conversation) => html`<li key=${conversation.id}><${ConversationItem} conversation=${conversation} /></li>`)}
    </ul>`;
}

/** @param {{conversation: ConversationInfo}} props */
function ConversationItem({ conversation }) {
  const { id, unread, is_muted: isMuted } = conversation;
  const isCurrent = currentConversation.value?.id === id && isConversationSelected.value;
  const isUnread = unread > 0 && !readingKeys.value.includes(id);

  function open() {
    openConversation(id);
    if (isCurrent) focusComposer();
  }

  return html`<button
    type="button"
    class="nav-item ${isUnread ? "unread" : ""} ${isMuted ? "quiet" : ""}"
    aria-current=${isCurrent}
    onClick=${open}
  >
    <${ConversationIcon} conversation=${conversation} />
    <span class="grow row"><${ConversationName} conversation=${conversation} /></span>
    <${ItemStatus} conversation=${conversation} isUnread=${isUnread} />
  </button>`;
}

/** @param {{conversation: ConversationInfo, isUnread: boolean}} props */
function ItemStatus({ conversation, isUnread }) {
  const { id, unread, mentions } = conversation;
  const isDirect = conversation.kind === "direct" || conversation.is_group;
  if (outbox.value.some((entry) => entry.conversation === id && entry.error)) {
    return html`<span class="small error">Not sent</span>`;
  }
  if (isUnread && !isDirect && mentions > 0) {
    return html`<${Badge} count=${mentions} prefix="@ " isForYou meaning="unread mentions" />`;
  }
  if (isUnread) return html`<${Badge} count=${unread} isForYou=${isDirect} meaning="unread" />`;
  if (conversation.is_muted) return html`<span class="small dim">Muted</span>`;

  const person = people.get(conversation.person);
  const presence = person ? presenceOf(person) : "online";
  if (presence === "online") return null;
  // The avatar already tells screen readers.
  return html`<span class="small ${presence === "unreachable" ? "warn" : "dim"}" aria-hidden="true">${PRESENCE_LABELS[presence]}</span>`;
}

/** @param {{count: number, meaning: string, prefix?: string, isForYou?: boolean}} props */
function Badge({ count, meaning, prefix = "", isForYou }) {
  const shown = count > MAX_BADGE_COUNT ? `${MAX_BADGE_COUNT}+` : count;
  return html`<span class="badge ${isForYou ? "for-you" : ""}" role="img" aria-label="${shown} ${meaning}">${prefix}${shown}</span>`;
}

function ProfileMenu() {
  const person = self.value;
  if (!person) return null;
  const chosen = person.away ? "away" : "online";
  const presence = isNodeCurrent.value ? chosen : "offline";
  const isQuiet = person.do_not_disturb?.is_on;
  const toggleAway = () => request("away", { text: person.away ? null : "Away" }).catch(showError);
  return html`<div class="profile-card">
    <${Avatar} person=${person} presence=${presence} />
    <span class="grow desktop-only">
      <b class="truncate">${displayName(person)}</b>
      <span class="small dim truncate">${isQuiet ? "Do not disturb" : PRESENCE_LABELS[presence]}</span>
    </span>
    <${Menu} label="Profile menu" icon="selector" class="profile-button">
      <${MenuItem} icon="clock" onSelect=${toggleAway}>${person.away ? "Set yourself as active" : "Set yourself as away"}<//>
      <${MenuItem} icon="check" onSelect=${markAllRead}>Mark all as read<//>
      <${MenuItem} icon="moon" description=${isQuiet && "On"} onSelect=${openDoNotDisturb}>Do not disturb<//>
      <${MenuItem} icon="sliders" onSelect=${openPreferences}>Preferences<//>
      <${MenuItem} icon="help" onSelect=${() => openHelp(commands.value)}>Shortcuts and commands<//>
      <hr />
      <${ProfileMenuItems} />
    <//>
  </div>`;
}
