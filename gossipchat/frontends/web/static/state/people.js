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
  follow("people", { follow: true, rooms: false }, (person) => {
    const previous = people.get(person.id);
    people.set(person.id, person);
    if (!previous) return;
    for (const callback of changeCallbacks) callback(person, previous);
  });
});

/**
 * Return whether someone in a team has no computer, but only hosted devices.
 *
 * @param {PersonInfo} person
 */
export function isPhoneOnly({ role, devices }) {
  return Boolean(role) && devices.every(({ host }) => host);
}
