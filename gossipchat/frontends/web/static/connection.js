/**
 * The node's lines (docs/reference/api.md) over one WebSocket, which comes back by itself.
 */

const RETRY_MS = [100, 300, 1000, 2000];
/** Pauses between attempts to connect; the last one is repeated. */

const LOOK_MS = 1000;
const SILENT_MS = 4000;
/** Each second the node is asked something small. Without any answer for so long it hangs. */

/** The node has declined: `kind` is one of docs/reference/api.md's, or "lost". */
class Refusal extends Error {
  constructor({ kind, text, retry_after: seconds }) {
    super(text);
    Object.assign(this, { kind, seconds });
  }
}

export class Connection {
  /**
   * `opened(hello)` is called with each new connection: all is to be asked for then.
   * `changed(how, text)`: it is "open", "silent" (the node hangs), "lost", or "closed"
   * to this page, with a sentence that says why. *key*: that of the link by which the
   * page was opened, if it was.
   */
  constructor(url, key, { opened, changed }) {
    Object.assign(this, { url, key, opened, changed });
    this.how = null;
    this.number = 0;
    this.requests = new Map();
    this.failures = 0;
    this.connect();
    setInterval(() => this.look(), LOOK_MS);
  }

  connect() {
    this.socket = new WebSocket(this.url);
    this.socket.onopen = () => this.key && this.write({ key: this.key });
    this.socket.onmessage = ({ data }) => this.receive(JSON.parse(data));
    this.socket.onclose = () => this.lost();
  }

  write = (message) => this.socket.send(JSON.stringify(message));

  /** Ask once. A promise of the answer, or of all items of a stream that ends. */
  ask(what, fields) {
    const items = [];
    return new Promise((resolve, reject) => {
      const end = (ok) => resolve(ok ?? items);
      this.send(what, fields, { item: (one) => items.push(one), end, reject });
    });
  }

  /** Ask for an endless stream: *item* gets each, for as long as this connection lasts. */
  follow(what, fields, item) {
    this.send(what, fields, { item, end() {}, reject() {} });
  }

  send(what, fields, request) {
    if (this.socket.readyState !== WebSocket.OPEN)
      return request.reject(new Refusal({ kind: "lost", text: "Not connected to the node." }));
    this.requests.set((this.number += 1), request);
    this.write({ v: 1, id: this.number, do: what, ...fields });
  }

  receive(message) {
    this.heard = Date.now();
    const request = this.requests.get(message.id);
    if (message.key && this.key) return; // it was sent first
    if (message.key || message.id === null)
      return this.tell("closed", message.text ?? message.error.text);
    this.tell("open");
    if (message.gossipchat) {
      this.failures = 0;
      this.opened(message);
    }
    if (!request) return;
    if ("item" in message) return request.item(message.item);
    this.requests.delete(message.id);
    if (message.error) request.reject(new Refusal(message.error));
    else request.end(message.ok);
  }

  /** Notice a node that hangs: ask when the last question was answered. */
  look() {
    if (this.how !== "open" && this.how !== "silent") return;
    if (!(this.asked > this.heard)) {
      this.asked = Date.now();
      this.ask("version").catch(() => {});
    } else if (Date.now() - this.asked > SILENT_MS) this.tell("silent");
  }

  lost() {
    const requests = [...this.requests.values()];
    this.requests.clear();
    if (this.how !== "closed") this.tell("lost");
    for (const { reject } of requests)
      reject(new Refusal({ kind: "lost", text: "Not connected to the node." }));
    const pause = RETRY_MS[Math.min(this.failures, RETRY_MS.length - 1)];
    this.failures += 1;
    setTimeout(() => this.connect(), pause);
  }

  tell(how, text) {
    if (how === this.how) return;
    this.how = how;
    this.changed(how, text);
  }
}
