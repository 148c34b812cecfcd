/** The user's list of conversations. The node decides what is unread and how it is sorted. */

import { follow, list } from "../api/client.js";
import { LiveMap } from "./live-map.js";

/** @import { ConversationInfo, PrivateRoomInfo } from "../api/schema.js" */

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
  follow("conversations", { follow: true }, (conversation) => conversations.set(conversation.id, conversation));
  follow("private_rooms", { follow: true }, (room) => privateRooms.set(room.room, room));
}
