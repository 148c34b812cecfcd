/** The conversations that the sidebar lists, and their unread counts. */

import { outbox } from "../conversation/outbox.js";
import { conversations, conversationWith, unlisted } from "../state/conversations.js";
import { currentConversation, readingKeys, timelineKey } from "../state/navigation.js";
import { people } from "../state/people.js";
import { computed } from "../vendor/preact.js";

/** @import { ConversationInfo, PersonInfo } from "../api/schema.js" */

/** People without an open conversation fill the list of direct messages up to this size. */
const MIN_DIRECT_ENTRIES = 12;

/** The conversations that are listed even if the user has not joined them. */
const retainedIds = computed(() => {
  const unsent = outbox.value.filter(({ error }) => error).map(({ conversation }) => conversation);
  return new Set([currentConversation.value?.id ?? "", ...unsent]);
});

/**
 * A public room that the user is not in is listed only until they have read its mentions of them.
 *
 * @param {ConversationInfo} conversation
 */
const isInSidebar = ({ is_listed, is_joined, kind, mentions }) =>
  is_listed && (is_joined || (kind === "public" && mentions > 0));

/** @param {ConversationInfo} conversation */
const isListed = (conversation) =>
  isInSidebar(conversation) || retainedIds.value.has(conversation.id);

export const listedRooms = computed(() => {
  const missing = [...retainedIds.value].filter((id) => /^[#&]/.test(id) && !conversations.get(id));
  return [...conversations.values(), ...missing.map((id) => unlisted(id, id))]
    .filter(
      (conversation) =>
        conversation.kind !== "direct" && !conversation.is_group && isListed(conversation),
    )
    .sort((a, b) => (a.sort_key < b.sort_key ? -1 : 1));
});

export const listedDirectConversations = computed(() => {
  /** @type {(a: PersonInfo, b: PersonInfo) => number} */
  const onlineFirst = (a, b) => +b.online - +a.online || (a.nick < b.nick ? -1 : 1);
  const everyone = people.values().sort(onlineFirst);
  const opened = new Set(everyone.filter((person) => isListed(conversationWith(person))));
  const suggested = everyone
    .filter(
      (person) => !opened.has(person) && !person.is_self && !person.is_removed && !person.is_muted,
    )
    .filter((person) => person.kind !== "bot")
    .slice(0, Math.max(0, MIN_DIRECT_ENTRIES - opened.size));
  const groups = conversations
    .values()
    .filter(
      (conversation) =>
        conversation.is_group && !conversation.merged_into && isListed(conversation),
    )
    .sort((a, b) => (a.sort_key < b.sort_key ? -1 : 1));
  return [...[...opened, ...suggested].sort(onlineFirst).map(conversationWith), ...groups];
});

/** The conversations with unread messages, starting with those that have mentions. */
export const unreadConversations = computed(() =>
  conversations
    .values()
    .filter(isInSidebar)
    .filter(({ id, unread }) => unread > 0 && !readingKeys.value.includes(id))
    .sort(
      (a, b) => Math.sign(b.mentions) - Math.sign(a.mentions) || (a.sort_key < b.sort_key ? -1 : 1),
    ),
);

/** The user's threads that have unread replies, except one that they are reading. */
export const unreadThreads = computed(() =>
  conversations.values().flatMap(({ id, unread_threads: counts = {} }) =>
    Object.entries(counts)
      .filter(([thread]) => !readingKeys.value.includes(timelineKey(id, thread)))
      .map(([thread, unread]) => ({ conversationId: id, thread, unread })),
  ),
);

export const unreadReplyCount = computed(() =>
  unreadThreads.value.reduce((sum, { unread }) => sum + unread, 0),
);

/** The number of unread mentions, direct messages and replies in followed threads. */
export const unreadForUser = computed(() =>
  unreadConversations.value.reduce((sum, { mentions }) => sum + mentions, unreadReplyCount.value),
);
