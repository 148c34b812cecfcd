/**
 * Mirror what is on the screen in the browser's history, so that Back and reload keep one's place.
 *
 * Each place and each open dialog has an entry. Whatever the page closes by itself gives up its
 * entry, so that Back never reopens it.
 */

import { greeting } from "../api/client.js";
import { closeDialogsAbove, openDialogs } from "../ui/dialog.js";
import { effect } from "../vendor/preact.js";
import { currentPlace, isPhone, showPlace } from "./navigation.js";

/** @import { Place } from "./navigation.js" */

/**
 * @typedef {{index: number, query?: string}} Choice The item that was opened from a list.
 *
 * @typedef {object} Entry
 * @property {string | null | undefined} person Entries outlive a sign-in.
 * @property {Place} place
 * @property {Place | null} previous The place of the entry before those of `place`.
 * @property {number} dialogs The number of open dialogs.
 * @property {Choice} [choice]
 */

/** @type {Place} */
const LIST = { screen: "list", conversation: null, thread: null, hasPanel: false };

/** This is read before the sign-in link is removed from the address, which also clears it. */
const entryAtLoad = history.state;

/** @type {Entry} */
let entry;

/** Whether we have gone back ourselves, and the browser has not reported that yet. */
let isGoingBack = false;

/** Whether the dialog that is closing keeps its entry, because Back should return to it. */
let keepsDialog = false;

/** @type {(choice: Choice) => void} */
let reopenSearch;

/**
 * Return to the place from before a reload, and record every place from now on.
 *
 * @param {(choice: Choice) => void} openSearch Opens the only dialog that Back returns to.
 */
export function followHistory(openSearch) {
  reopenSearch = openSearch;
  if (isOurs(entryAtLoad)) {
    replace(entryAtLoad);
    show(entryAtLoad);
  } else {
    replace(entryFor(isPhone.peek() ? LIST : currentPlace.peek(), null));
  }
  addEventListener("popstate", handleTraversal);
  effect(() => {
    // One action can close a dialog and open a room, and must be recorded as one step.
    if (currentPlace.value && openDialogs.value) queueMicrotask(record);
  });
}

/**
 * Make Back return to the list that is on the screen, at the item that is being opened.
 *
 * @param {Choice} choice
 */
export function rememberChoice(choice) {
  replace({ ...entry, choice });
  keepsDialog = entry.dialogs > 0;
}

/** Return the item that was opened from the list to which the user has come back. */
export const rememberedChoice = () =>
  isSame(entry.place, currentPlace.peek()) ? entry.choice : undefined;

/** @param {PopStateEvent} event */
function handleTraversal({ state }) {
  const wasOurRequest = isGoingBack;
  isGoingBack = false;
  if (!isOurs(state)) {
    replace(entryFor(currentPlace.peek(), null));
    return;
  }
  entry = state;
  if (!wasOurRequest) show(state);
  record();
}

/** @param {Entry} shown */
function show({ place, dialogs, choice }) {
  closeDialogsAbove(dialogs);
  if (!isSame(place, currentPlace.peek())) showPlace(place);
  const wasSearching = dialogs > openDialogs.peek().length && choice?.query !== undefined;
  if (wasSearching) reopenSearch(choice);
}

/** Bring the history up to date. If that means going back, this is called again afterward. */
function record() {
  if (isGoingBack) return;
  const place = currentPlace.peek();
  const dialogs = openDialogs.peek().length;
  if (keepsDialog) push(entryFor(place, null));
  keepsDialog = false;

  const hasMoved = !isSame(place, entry.place);
  const closedDialogs = hasMoved ? entry.dialogs : entry.dialogs - dialogs;
  const isOutward = depthOf(place) < depthOf(entry.place);
  if (closedDialogs > 0) {
    goBack(closedDialogs);
  } else if (isOutward && isSame(place, entry.previous)) {
    goBack(1);
  } else {
    if (hasMoved) moveTo(place);
    while (entry.dialogs < dialogs)
      push({ ...entry, dialogs: entry.dialogs + 1, choice: undefined });
  }
}

/** @param {Place} place */
function moveTo(place) {
  const from = entry.place;
  const staysInRoom = place.conversation !== null && place.conversation === from.conversation;
  const isListed = from.screen === "threads" || from.screen === "mentions";
  if (place.thread && !staysInRoom && !isListed) {
    // Back leads from a thread to its room, unless the thread was chosen from a list.
    moveTo({ ...place, thread: null });
    moveTo(place);
    return;
  }
  // As in a phone's other chat apps, Back leads from any room to the list.
  const switchesRoom = isPhone.peek() && from.conversation && place.conversation;
  const isReplacing = staysInRoom ? depthOf(place) <= depthOf(from) : switchesRoom;
  if (isReplacing) replace(entryFor(place, entry.previous));
  else push(entryFor(place, from));
}

/**
 * Return a number that grows with each thing that is opened on top of the list.
 *
 * @param {Place} place
 */
function depthOf({ screen, conversation, thread, hasPanel }) {
  return [screen !== "list", conversation, thread, hasPanel].filter(Boolean).length;
}

/** @type {(place: Place, previous: Place | null) => Entry} */
const entryFor = (place, previous) => ({
  person: greeting.peek()?.person,
  place,
  previous,
  dialogs: 0,
});

/** @param {Entry | null} state */
const isOurs = (state) => state !== null && state.person === greeting.peek()?.person;

/** @type {(one: Place, other: Place | null) => boolean} */
const isSame = (one, other) => JSON.stringify(one) === JSON.stringify(other);

/** @param {Entry} next */
function push(next) {
  entry = next;
  history.pushState(next, "");
}

/** @param {Entry} next */
function replace(next) {
  entry = next;
  history.replaceState(next, "");
}

/** @param {number} steps */
function goBack(steps) {
  isGoingBack = true;
  history.go(-steps);
}
