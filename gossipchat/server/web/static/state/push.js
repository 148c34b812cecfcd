/** Keep this browser's Web Push subscription, and the node's copy of it, as the user wants them. */

import { request } from "../api/client.js";
import { workerRegistration } from "./worker.js";

/** A browser that cannot reach its push service may never answer. */
const SUBSCRIBE_TIMEOUT_MS = 30_000;

/** @type {{settings: string, done: Promise<void>} | null} */
let latestUpdate = null;

/**
 * Subscribe or unsubscribe. Rejects with an error that tells the user what is wrong.
 *
 * @param {{isOn: boolean, privateText: boolean}} settings
 */
export function updatePush({ isOn, privateText }) {
  const settings = `${isOn} ${privateText}`;
  if (latestUpdate?.settings === settings) return latestUpdate.done;
  // Updates take turns, so that the last one wins.
  const done = Promise.allSettled([latestUpdate?.done])
    .then(() => (isOn ? subscribe(privateText) : unsubscribe()))
    .finally(() => {
      if (latestUpdate?.done === done) latestUpdate = null;
    });
  latestUpdate = { settings, done };
  return done;
}

/** @param {boolean} privateText */
async function subscribe(privateText) {
  if (!("PushManager" in globalThis)) throw new Error("This browser doesn’t support Web Push.");
  if (!(await workerRegistration())) {
    throw new Error(
      "This browser won’t run gossipchat in the background. That needs a trusted certificate, and doesn’t work in a private window.",
    );
  }
  const known = await request("push");
  /** @type {Promise<never>} */
  const timeout = new Promise((_, reject) =>
    setTimeout(reject, SUBSCRIBE_TIMEOUT_MS, new Error("no answer")),
  );
  const subscription = await Promise.race([subscriptionFor(known), timeout]).catch((error) => {
    throw new Error(`This browser can’t subscribe to its push service (${error.message}).`);
  });
  const { endpoint } = subscription;
  if (endpoint === known.endpoint && privateText === known.private_text) return;
  const { p256dh, auth } = subscription.toJSON().keys ?? {};
  await request("subscribe_push", { endpoint, p256dh, auth, private_text: privateText });
}

/** @param {{key: string, endpoint: string}} known The node's key, and its copy of the endpoint. */
async function subscriptionFor({ key, endpoint }) {
  const { pushManager } = await navigator.serviceWorker.ready;
  const current = await pushManager.getSubscription();
  if (current?.endpoint === endpoint) return current;
  // It has expired, or belongs to an earlier session, which could be another person's.
  await current?.unsubscribe();
  return pushManager.subscribe({ userVisibleOnly: true, applicationServerKey: key });
}

async function unsubscribe() {
  const known = await request("push");
  if (known.endpoint || known.error) await request("unsubscribe_push");
  const current = await (await workerRegistration())?.pushManager?.getSubscription();
  await current?.unsubscribe();
}
