/** Removing someone from a private room, which discards their messages that have not arrived. */

import { request } from "../api/client.js";
import { RequestError } from "../api/connection.js";
import { confirmAction } from "../ui/dialog.js";
import { safeName } from "../ui/format.js";

/**
 * Send a removal, and ask the user if the node may be out of date.
 *
 * @param {(outOfDate: boolean) => Promise<unknown>} send
 */
async function removeOrAsk(send) {
  try {
    await send(false);
  } catch (failure) {
    if (!(failure instanceof RequestError) || failure.kind !== "confirmation_needed") throw failure;
    const question = {
      title: "Go ahead without catching up?",
      body: safeName(failure.message),
      action: "Go ahead",
    };
    if (await confirmAction(question)) await send(true);
  }
}

/**
 * @param {string} room
 * @param {string} user
 */
export function removeFromRoom(room, user) {
  return removeOrAsk((out_of_date) => request("kick", { room, user, out_of_date }));
}

/**
 * Appoint or dismiss an admin. Dismissing one undoes their changes that have not arrived.
 *
 * @param {string} room
 * @param {string} user
 * @param {boolean} admin
 */
export function setRoomAdmin(room, user, admin) {
  return removeOrAsk((out_of_date) =>
    request("set_room_admin", { room, user, admin, out_of_date }),
  );
}

/** @param {string} room */
export function leaveRoom(room) {
  return removeOrAsk((out_of_date) => request("leave_room", { room, out_of_date }));
}
