/**
 * The client API (docs/reference/api.md) over a WebSocket that reconnects
 * automatically.
 */

/** Delays between connection attempts. The last delay repeats. */
const RETRY_MS = [100, 300, 1000, 2000];

const POLL_MS = 1000;
/**
 * The node is polled every `POLL_MS` and is unresponsive after this long without a
 * response.
 */
const SILENT_MS = 4000;

/** A failed request. `kind` is an error kind from docs/reference/api.md, or "lost". */
class RequestError extends Error {
  constructor({ kind, text, retry_after: seconds }) {
    super(text);
    Object.assign(this, { kind, seconds });
  }
}

export class Connection {
  /**
   * `opened(hello)` is called for each new connection and must request all state again.
   *
   * `changed(state, refusal)` reports "open", "silent" (the node is unresponsive), "lost"
   * or "closed" (access was denied, and `refusal` says why). `credentials` supplies the
   * sign-in message, and stores the token that a link is exchanged for.
   */
  constructor(url, credentials, { opened, changed }) {
    Object.assign(this, { url, credentials, opened, changed });
    this.connectionState = null;
    this.number = 0;
    this.requests = new Map();
    this.failures = 0;
    this.connect();
    setInterval(() => this.checkResponsive(), POLL_MS);
  }

  connect() {
    this.socket = new WebSocket(this.url);
    this.socket.onopen = () => this.write(this.credentials.signIn);
    this.socket.onmessage = ({ data }) => this.receive(JSON.parse(data));
    this.socket.onclose = () => this.lost();
  }

  write = (message) => this.socket.send(JSON.stringify(message));

  /** Send a request. Resolves to the response, or to all items of a finite stream. */
  request(command, fields) {
    const items = [];
    return new Promise((resolve, reject) => {
      const end = (ok) => resolve(ok ?? items);
      this.send(command, fields, { item: (item) => items.push(item), end, reject });
    });
  }

  /**
   * Subscribe to a stream. `item` is called for each item until this connection closes.
   */
  follow(command, fields, item) {
    this.send(command, fields, { item, end() {}, reject() {} });
  }

  send(command, fields, request) {
    if (this.socket.readyState !== WebSocket.OPEN || !this.isSignedIn)
      return request.reject(new RequestError({ kind: "lost", text: "Not connected to the node." }));
    this.requests.set((this.number += 1), request);
    this.write({ v: 1, id: this.number, do: command, ...fields });
  }

  receive(message) {
    this.receivedAt = Date.now();
    const request = this.requests.get(message.id);
    if (message.token) return this.credentials.storeToken(message.token);
    if (message.refused) return this.changeState("closed", message.refused);
    if (message.gossipchat) this.isSignedIn = true;
    this.changeState("open");
    if (message.gossipchat) {
      this.failures = 0;
      this.credentials.forgetLink();
      this.opened(message);
    }
    if (!request) return;
    if ("item" in message) return request.item(message.item);
    this.requests.delete(message.id);
    if (message.error) request.reject(new RequestError(message.error));
    else request.end(message.ok);
  }

  /**
   * Detect an unresponsive node. A new poll is sent only after the node has responded.
   */
  checkResponsive() {
    if (this.connectionState !== "open" && this.connectionState !== "silent") return;
    if (!(this.polledAt > this.receivedAt)) {
      this.polledAt = Date.now();
      this.request("version").catch(() => {});
    } else if (Date.now() - this.polledAt > SILENT_MS) this.changeState("silent");
  }

  lost() {
    const requests = [...this.requests.values()];
    this.requests.clear();
    this.isSignedIn = false;
    if (this.connectionState !== "closed") this.changeState("lost");
    for (const { reject } of requests)
      reject(new RequestError({ kind: "lost", text: "Not connected to the node." }));
    if (this.connectionState === "closed") return;
    const pause = RETRY_MS[Math.min(this.failures, RETRY_MS.length - 1)];
    this.failures += 1;
    setTimeout(() => this.connect(), pause);
  }

  changeState(connectionState, refusal) {
    if (connectionState === this.connectionState) return;
    this.connectionState = connectionState;
    this.changed(connectionState, refusal);
  }
}
