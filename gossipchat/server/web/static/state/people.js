/** Everyone whom the node knows, online or not. */

import { follow, greeting, onConnect } from "../api/client.js";
import { computed } from "../vendor/preact.js";
import { LiveMap } from "./live-map.js";

/** @import { PersonInfo } from "../api/schema.js" */

/** @type {LiveMap<PersonInfo>} */
export const people = new LiveMap();

/** The user. This is undefined for a moment after the page has loaded. */
export const self = computed(() => people.get(greeting.value?.person));

/** @type {Array<(person: PersonInfo, previous: PersonInfo) => void>} */
const changeCallbacks = [];

/** @param {(person: PersonInfo, previous: PersonInfo) => void} callback */
export function onPersonChanged(callback) {
  changeCallbacks.push(callback);
}

onConnect(() => {
  follow("people", { follow: true, rooms: false, removed: true }, (person) => {
    const previous = people.get(person.id);
    people.set(person.id, person);
    if (!previous) return;
    for (const callback of changeCallbacks) callback(person, previous);
  });
});

/**
 * Say how often admins have let a browser sign in as someone, after the link that they joined with.
 *
 * @param {PersonInfo} person
 */
export function describeSignInLinks({ admin_sign_ins: count, is_self }) {
  const links = count === 2 ? "a new sign-in link" : `${count - 1} new sign-in links`;
  return `Admins have created ${links} for ${is_self ? "you" : "them"}.`;
}

/**
 * Return whether someone in a team has no computer, but only hosted devices.
 *
 * @param {PersonInfo} person
 */
export function isPhoneOnly({ role, devices }) {
  return Boolean(role) && devices.every(({ host }) => host);
}
