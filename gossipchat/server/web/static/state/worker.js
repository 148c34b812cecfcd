/** Register the service worker, and follow it when the node is upgraded. */

import { onConnect } from "../api/client.js";

const WORKER_URL = "service-worker.js";

// The Content Security Policy allows this one policy, which can produce only this one URL.
const { trustedTypes } = /** @type {any} */ (globalThis);
const policy = trustedTypes?.createPolicy("service-worker", { createScriptURL: () => WORKER_URL });

/** @type {Promise<ServiceWorkerRegistration | undefined> | undefined} */
let registered;

/**
 * Return the worker's registration, or undefined if the browser refuses to run one. Most do if the
 * certificate is self-signed.
 */
export function workerRegistration() {
  registered ??= navigator.serviceWorker
    ?.register(policy?.createScriptURL("") ?? WORKER_URL)
    .catch(() => undefined);
  return Promise.resolve(registered);
}

/**
 * Call a function with each message from the worker.
 *
 * @param {(data: {staticUrl?: string, message?: string}) => void} listener
 */
export function onWorkerMessage(listener) {
  navigator.serviceWorker?.addEventListener("message", ({ data }) => listener(data));
}

onConnect(async () => {
  // The node may have been upgraded since the last connection, or may have a certificate now.
  registered = undefined;
  (await workerRegistration())?.update().catch(() => {});
});

// This page is outdated, and may have come from the cache. Drafts survive the reload.
onWorkerMessage(({ staticUrl }) => {
  if (staticUrl && !import.meta.url.startsWith(staticUrl)) location.reload();
});
