/**
 * Open the WebSocket while the other modules are still loading.
 *
 * `index.html` runs this module on its own, ahead of `main.js`, so it must not import anything.
 */

export const firstSocket = new WebSocket(new URL("socket", location.href.replace(/^http/, "ws")));
