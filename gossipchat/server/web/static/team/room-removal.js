/** Removing someone from a private room, which discards their messages that have not arrived. */

import { request } from "../api/client.js";
import { sendOrAsk } from "./out-of-date.js";

/**
 * @param {string} room
 * @param {string} user
 */
export function removeFromRoom(room, user) {
  return sendOrAsk((out_of_date) => request("kick", { room, user, out_of_date }));
}

/**
 * Appoint or dismiss an admin. Dismissing one undoes their changes that have not arrived.
 *
 * @param {string} room
 * @param {string} user
 * @param {boolean} admin
 */
export function setRoomAdmin(room, user, admin) {
  return sendOrAsk((out_of_date) => request("set_room_admin", { room, user, admin, out_of_date }));
}

/** @param {string} room */
export function leaveRoom(room) {
  return sendOrAsk((out_of_date) => request("leave_room", { room, out_of_date }));
}
