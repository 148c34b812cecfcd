/**
 * Stand-ins for the parts of the UI that are loaded after the first messages are shown.
 *
 * Even a cached module takes a few milliseconds to load. The parts are prefetched instead of
 * being loaded on demand, so that they are there if the node becomes unreachable later.
 */

import { onConnect } from "./api/client.js";
import { openDialog } from "./ui/dialog.js";
import { showToast } from "./ui/toast.js";
import { html, signal, useEffect } from "./vendor/preact.js";

/** @typedef {typeof import("./lazy-parts.js")} Parts */
/** @typedef {Exclude<keyof Parts, "emoji">} FunctionName */

/** The exports of `lazy-parts.js`, or null until they have been loaded. */
export const parts = signal(/** @type {Parts | null} */ (null));

/** Maximum time to wait for the browser to become idle before prefetching. */
const PREFETCH_DELAY_MS = 300;

let hasFailed = false;

/** @type {() => Promise<Parts>} */
let importParts;

export const NetworkPanel = lazyComponent("NetworkPanel");
export const Welcome = lazyComponent("Welcome");

export const inviteSomeone = lazyAction("inviteSomeone");
export const leaveTeam = lazyAction("leaveTeam");
export const openCreateRoom = lazyAction("openCreateRoom");
export const openDoNotDisturb = lazyAction("openDoNotDisturb");
export const openExport = lazyAction("openExport");
export const openHelp = lazyAction("openHelp");
export const openNewGroup = lazyAction("openNewGroup");
export const openPeople = lazyAction("openPeople");
export const openPerson = lazyAction("openPerson");
export const openPins = lazyAction("openPins");
export const openPreferences = lazyAction("openPreferences");
export const openRoomBrowser = lazyAction("openRoomBrowser");
export const openRoomSettings = lazyAction("openRoomSettings");
export const openVerification = lazyAction("openVerification");
export const removePerson = lazyAction("removePerson");
export const repeatChange = lazyAction("repeatChange");
export const signOut = lazyAction("signOut");

/**
 * Load the parts whenever a connection has been established. The entry point supplies the import,
 * because the parts themselves import modules that use these stand-ins.
 *
 * @param {() => Promise<Parts>} importer
 */
export function prefetchParts(importer) {
  importParts = importer;
  onConnect(() => {
    // A browser never retries a failed import, and an upgraded node serves other URLs anyway.
    // Drafts and unsent messages are stored, so they survive the reload.
    if (hasFailed) location.reload();
    else if ("requestIdleCallback" in window)
      requestIdleCallback(load, { timeout: PREFETCH_DELAY_MS });
    else setTimeout(load, PREFETCH_DELAY_MS);
  });
}

/** @param {Extract<keyof Parts, `${string}Dialog`>} name */
export function openLazyDialog(name) {
  withParts((loaded) => openDialog(loaded[name]));
}

/**
 * Load the parts now if necessary, and tell the user if that fails.
 *
 * @param {(loaded: Parts) => unknown} [use] Called immediately if the parts are loaded.
 */
export async function withParts(use) {
  const loaded = parts.peek() ?? (await load());
  if (loaded) use?.(loaded);
  else showToast("Part of this page didn’t load. Check that gossipchat is running, then reload.");
}

async function load() {
  try {
    parts.value = await importParts();
  } catch {
    hasFailed = true;
  }
  return parts.peek();
}

/**
 * @template {FunctionName} Name
 * @param {Name} name
 * @returns {(...args: Parameters<Parts[Name]>) => void}
 */
function lazyAction(name) {
  return (...args) => withParts((loaded) => Reflect.apply(loaded[name], undefined, args));
}

/** @param {FunctionName} name */
function lazyComponent(name) {
  return (/** @type {object} */ props) => {
    useEffect(() => {
      withParts();
    }, []);
    return parts.value && html`<${parts.value[name]} ...${props} />`;
  };
}
