/** The web UI's connection to its node, with typed functions for sending requests. */

import { batch, computed, signal } from "../vendor/preact.js";
import { Connection } from "./connection.js";

/** @import { ConnectionState } from "./connection.js" */
/** @import { Greeting, Requests, Streams } from "./schema.js" */

/**
 * The storage key of the session token. Local storage belongs to one origin, whereas a
 * cookie would be sent to every port of the host.
 */
export const TOKEN_KEY = "token";

export const connectionState = signal(/** @type {ConnectionState} */ ("connecting"));

/** The reason why the node has denied access, such as "invalid_link". */
export const refusal = signal(/** @type {string | null} */ (null));

/** Whether the session has ended, so that nothing private may stay in this browser. */
export const hasSessionEnded = computed(() =>
  ["signed_out", "removed"].includes(refusal.value ?? ""),
);

/** The node's greeting, which identifies the node and the user. */
export const greeting = signal(/** @type {Greeting | null} */ (null));

/** @type {Array<() => unknown>} */
const connectCallbacks = [];

/** @type {() => Promise<unknown>} */
let loadEssentials;

/** The secret of the one-time link that this tab was opened with, until it is used. */
let signInLink = location.hash.slice(1) || null;

const connection = new Connection({
  credentials: () => ({ link: signInLink, token: localStorage.getItem(TOKEN_KEY) }),
  onToken: (token) => localStorage.setItem(TOKEN_KEY, token),
  onGreeting(received) {
    signInLink = null;
    const previous = greeting.value;
    // Joining or leaving a team gives the node a new identity and a new database, and an
    // upgrade brings a new version of this page.
    const essentials = /** @type {const} */ (["id", "person", "gossipchat"]);
    if (previous && essentials.some((field) => previous[field] !== received[field])) {
      location.reload();
      return;
    }
    greeting.value = received;
    loadEssentials().then(() => {
      if (connectionState.value === "lost") return;
      for (const callback of connectCallbacks) callback();
    });
  },
  onState(state, reason) {
    // A removed person's token opens nothing, but gets them the same explanation after a reload.
    if (reason === "signed_out") localStorage.removeItem(TOKEN_KEY);
    batch(() => {
      connectionState.value = state;
      refusal.value = reason ?? null;
    });
  },
});

/**
 * Sign in to the node, and stay connected from now on.
 *
 * @param {WebSocket} socket The socket for the first attempt.
 * @param {() => Promise<unknown>} loadFirst Called on every new connection. The callbacks of
 *   `onConnect` wait for it, so that their streams cannot delay it. It must not reject, and
 *   must settle when the connection is lost.
 */
export function connect(socket, loadFirst) {
  loadEssentials = loadFirst;
  history.replaceState(null, "", location.pathname);
  addEventListener("hashchange", () => location.reload());
  addEventListener("storage", ({ key, newValue }) => {
    const hasAnotherTabSignedIn = key === TOKEN_KEY && newValue !== null;
    if (hasAnotherTabSignedIn) location.reload();
  });
  connection.start(socket);
}

/**
 * Call a function on every new connection. Streams end with their connection, so this is
 * the place to start them. Register callbacks when a module is loaded.
 *
 * @param {() => unknown} callback
 */
export function onConnect(callback) {
  connectCallbacks.push(callback);
}

/**
 * Send a request that has a single result. Rejects with a `RequestError`.
 *
 * @template {keyof Requests} Name
 * @param {Name} name
 * @param {Requests[Name]["fields"]} [fields]
 * @returns {Promise<Requests[Name]["result"]>}
 */
export function request(name, fields) {
  return new Promise((resolve, reject) => {
    connection.send(name, fields ?? {}, { onItem() {}, onEnd: resolve, onError: reject });
  });
}

/**
 * Send a request that writes to a conversation. It says when it was made, because it can wait
 * in a stalled socket for minutes, and the node then marks it as delayed.
 *
 * @template {keyof Requests} Name
 * @param {Name} name
 * @param {Requests[Name]["fields"]} fields Give a `token` if the request may be repeated.
 * @param {number} writtenAt When the user made it, by this browser's clock.
 * @returns {Promise<Requests[Name]["result"]>}
 */
export function write(name, fields, writtenAt = Date.now()) {
  const envelope = { token: newToken(), written_ms: connection.toNodeTime(writtenAt) };
  return request(name, { ...envelope, ...fields });
}

/** Return the time on the node's clock, which a phone's need not agree with. */
export const nodeNow = () => connection.toNodeTime(Date.now()) ?? Date.now();

export const newToken = () => crypto.getRandomValues(new Uint32Array(3)).join("-");

/**
 * Collect the items of a finite stream. Rejects with a `RequestError`.
 *
 * @template {keyof Streams} Name
 * @param {Name} name
 * @param {Streams[Name]["fields"]} [fields]
 * @returns {Promise<Array<Streams[Name]["result"]>>}
 */
export async function list(name, fields) {
  /** @type {Array<Streams[Name]["result"]>} */
  const items = [];
  await follow(name, fields ?? {}, (item) => items.push(item)).done;
  return items;
}

/**
 * Pass each item of a stream to a callback. A connection can have 16 open streams.
 *
 * @template {keyof Streams} Name
 * @param {Name} name
 * @param {Streams[Name]["fields"] | {}} fields
 * @param {(item: Streams[Name]["result"]) => unknown} onItem
 * @returns {{done: Promise<void>, stop: () => void}} `done` settles when the stream ends
 *   by itself, and may be ignored.
 */
export function follow(name, fields, onItem) {
  let stop = () => {};
  const done = new Promise((resolve, reject) => {
    stop = connection.send(name, fields, { onItem, onEnd: resolve, onError: reject });
  });
  done.catch(() => {});
  return { done, stop };
}
