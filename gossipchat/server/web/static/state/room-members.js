/** The members of the public room that is on the screen. */

import { follow, onConnect } from "../api/client.js";
import { computed, effect, signal } from "../vendor/preact.js";
import { LiveMap } from "./live-map.js";
import { currentConversation } from "./navigation.js";

/** @import { RoomMembership } from "../api/schema.js" */

const publicRoom = computed(() => {
  const conversation = currentConversation.value;
  return conversation?.kind === "public" ? conversation.id : null;
});

const memberships = signal(/** @type {LiveMap<RoomMembership>} */ (new LiveMap()));

export const roomMembers = computed(() =>
  memberships.value.values().filter(({ is_member }) => is_member),
);

let stopFollowing = () => {};

onConnect(() => {
  stopFollowing();
  stopFollowing = effect(() => {
    const room = publicRoom.value;
    /** @type {LiveMap<RoomMembership>} */
    const known = new LiveMap();
    memberships.value = known;
    if (!room) return;
    return follow("room_members", { room, follow: true }, (each) => known.set(each.person, each))
      .stop;
  });
});
