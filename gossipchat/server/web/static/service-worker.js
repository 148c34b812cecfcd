/**
 * The service worker, which opens the app while the node is unreachable, and shows notifications.
 *
 * It caches only the app's own files. A cached message would outlive its deletion. The node fills
 * in the list of files and their path, which changes with every upgrade. Browsers therefore see a
 * new worker then, and replace the cache.
 */

/** @import { NotificationInfo } from "./api/schema.js" */

const worker = /** @type {ServiceWorkerGlobalScope} */ (/** @type {unknown} */ (self));

const APP_URL = worker.registration.scope;
const STATIC_URL = new URL("{static}/", APP_URL).href;

/** @type {string[]} */
const FILES = [
  /* static files */
];

/** How long the node has to answer before the cached page is shown. */
const NETWORK_TIMEOUT_MS = 4000;

worker.addEventListener("install", (event) => event.waitUntil(install()));
worker.addEventListener("activate", (event) => event.waitUntil(activate()));

worker.addEventListener("fetch", (event) => {
  const { request } = event;
  if (request.mode === "navigate" && request.url.split(/[?#]/)[0] === APP_URL) {
    event.respondWith(fetchPage(request));
  } else if (request.url.startsWith(STATIC_URL)) {
    event.respondWith(caches.match(request.url).then((cached) => cached ?? fetch(request)));
  }
});

worker.addEventListener("push", (event) => event.waitUntil(show(event.data?.json())));

// An open page gets its notifications directly from the node, which needs no internet.
worker.addEventListener("message", (event) => event.waitUntil(show(event.data)));

worker.addEventListener("notificationclick", (event) => {
  const { tag, data: conversation } = event.notification;
  event.notification.close();
  event.waitUntil(openMessage(conversation ? tag : ""));
});

async function install() {
  const cache = await caches.open(STATIC_URL);
  await cache.addAll([APP_URL, ...FILES.map((name) => STATIC_URL + name)]);
  await worker.skipWaiting();
}

async function activate() {
  const outdated = (await caches.keys()).filter((name) => name !== STATIC_URL);
  await Promise.all(outdated.map((name) => caches.delete(name)));
  await worker.clients.claim();
  for (const page of await worker.clients.matchAll()) page.postMessage({ staticUrl: STATIC_URL });
}

/** @param {Request} request */
async function fetchPage(request) {
  const fetched = fetch(request);
  /** @type {Promise<null>} */
  const timeout = new Promise((resolve) => setTimeout(resolve, NETWORK_TIMEOUT_MS, null));
  const response = await Promise.race([fetched.catch(() => null), timeout]);
  // A reverse proxy reports that the node is down with a status such as 502.
  if (response && response.status < 500) return response;
  return (await caches.match(APP_URL, { ignoreVary: true })) ?? fetched;
}

/** @param {NotificationInfo} notification */
async function show({ title, body, message, conversation, outage }) {
  // With the message as its tag, a notification that arrives by several ways alerts only once.
  const tag = outage || message;
  // There is no icon, because Firefox would show nothing until it had fetched one. That request
  // bypasses this worker's cache, and hangs while the node is unreachable.
  await worker.registration.showNotification(title, { body, tag, data: conversation });
  for (const earlier of await worker.registration.getNotifications()) {
    if (conversation && earlier.data === conversation && earlier.tag !== tag) earlier.close();
  }
}

/** @param {string} message */
async function openMessage(message) {
  const pages = await worker.clients.matchAll({ type: "window", includeUncontrolled: true });
  // Other windows of this origin may be showing attachments.
  const page = pages.find(({ url }) => url.split(/[?#]/)[0] === APP_URL);
  if (page) {
    page.postMessage({ message });
    await page.focus();
  } else {
    await worker.clients.openWindow(`${APP_URL}?${new URLSearchParams({ message })}`);
  }
}
