/** The user's list of conversations. The node decides what is unread and how it is sorted. */

import { follow, list } from "../api/client.js";
import { LiveMap } from "./live-map.js";

/** @import { ConversationInfo, PersonInfo, PrivateRoomInfo } from "../api/schema.js" */

/** The room that everyone starts in. */
export const LOBBY = "#lobby";

/** @type {LiveMap<ConversationInfo>} */
export const conversations = new LiveMap();

/**
 * The members of each private room, by conversation ID.
 *
 * @type {LiveMap<PrivateRoomInfo>}
 */
export const privateRooms = new LiveMap();

/** Load the list on a new connection, and keep it current. */
export async function followConversations() {
  const listed = await list("conversations");
  conversations.replace(listed.map((conversation) => [conversation.id, conversation]));
  follow("conversations", { follow: true }, (conversation) =>
    conversations.set(conversation.id, conversation),
  );
  follow("private_rooms", { follow: true }, (room) => privateRooms.set(room.room, room));
}

/**
 * Store a conversation from a response, unless the stream has already reported it. The
 * stream's version may be newer.
 *
 * @param {ConversationInfo} conversation
 */
export function rememberConversation(conversation) {
  if (!conversations.get(conversation.id)?.is_listed)
    conversations.set(conversation.id, conversation);
}

/**
 * Return the number of unread messages in a conversation's timeline, or in one of its threads.
 *
 * @param {ConversationInfo | undefined} conversation
 * @param {string | null} thread
 */
export function unreadIn(conversation, thread) {
  return (thread ? conversation?.unread_threads?.[thread] : conversation?.unread) ?? 0;
}

/**
 * Return whether the user may archive or restore a room.
 *
 * @param {ConversationInfo} room
 */
export function canArchive({ kind, is_moderator, is_restricted }) {
  return is_moderator || (kind === "public" && !is_restricted);
}

/**
 * Return the direct conversation with a person, even if it has never been opened.
 *
 * @param {PersonInfo} person
 */
export function conversationWith(person) {
  return (
    conversations.get(person.conversation) ??
    unlisted(person.conversation, `@${person.nick}`, person.id)
  );
}

/**
 * Describe a conversation that the node has not listed.
 *
 * @param {string} id
 * @param {string} name
 * @param {string | null} person
 * @returns {ConversationInfo}
 */
export function unlisted(id, name, person = null) {
  /** @type {Record<string, ConversationInfo["kind"]>} */
  const kinds = { "#": "public", "&": "private", "@": "direct" };
  return {
    id,
    name,
    kind: kinds[name[0]],
    person,
    is_group: false,
    merged_into: null,
    topic: "",
    topic_spans: [],
    is_listed: false,
    is_joined: false,
    is_open: false,
    is_muted: false,
    is_archived: false,
    is_restricted: false,
    is_moderator: false,
    notify: "mentions",
    unread: 0,
    mentions: 0,
    unread_threads: {},
    read: 0,
    newest: 0,
    revision: 0,
    last: null,
    sort_key: name,
  };
}
