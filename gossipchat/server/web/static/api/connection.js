/** The client API (docs/reference/api.md) over a WebSocket that reconnects automatically. */

/** @import { Greeting, VersionInfo } from "./schema.js" */

/** Delays between connection attempts. The last delay repeats. */
const RETRY_DELAYS_MS = [100, 300, 1000, 2000];

const PING_INTERVAL_MS = 1000;

/** The node counts as unresponsive once a ping has gone unanswered for this long. */
const PING_TIMEOUT_MS = 4000;

/**
 * "unresponsive" means that the socket is open but the node does not respond, and
 * "refused" that the node has denied access, which is final.
 *
 * @typedef {"connecting" | "open" | "unresponsive" | "lost" | "refused"} ConnectionState
 *
 * @typedef {object} ConnectionListener
 * @property {() => object} credentials Returns the sign-in message.
 * @property {(token: string) => void} onToken Stores the token of a new session.
 * @property {(greeting: Greeting) => void} onGreeting Called for each new connection.
 * @property {(state: ConnectionState, refusal?: string) => void} onState
 *
 * @typedef {object} ResponseHandler
 * @property {(item: any) => void} onItem
 * @property {(result: any) => void} onEnd
 * @property {(error: RequestError) => void} onError
 */

/** A failed request. `kind` is one of the API's error kinds, or "lost". */
export class RequestError extends Error {
  /** @param {{kind: string, text: string, retry_after?: number}} error */
  constructor({ kind, text, retry_after = 0 }) {
    super(withoutShellHints(text));
    this.kind = kind;
    this.retryAfterSeconds = retry_after;
  }
}

/**
 * Remove the shell commands for which we have a button. The node puts those in parentheses.
 *
 * @param {string} text An error or a warning from the node.
 */
export function withoutShellHints(text) {
  return text.replace(/ \([^()]*`gossipchat [^()]*\)/g, "");
}

const connectionLost = () =>
  new RequestError({ kind: "lost", text: "Not connected. Try again in a moment." });

export class Connection {
  /** @type {ConnectionState} */
  #state = "connecting";
  /** @type {WebSocket | undefined} */
  #socket;
  /** @type {Map<number, ResponseHandler>} */
  #handlers = new Map();
  #lastId = 0;
  #failedAttempts = 0;
  /** @type {number | null} */
  #pingSentAt = null;
  /**
   * How far the node's clock is ahead of ours, once a ping has measured that.
   *
   * @type {number | null}
   */
  #clockOffsetMs = null;
  #listener;

  /** @param {ConnectionListener} listener */
  constructor(listener) {
    this.#listener = listener;
  }

  /** @param {WebSocket} socket An unused socket, which may have opened or failed already. */
  start(socket) {
    this.#use(socket.readyState > WebSocket.OPEN ? new WebSocket(socket.url) : socket);
    setInterval(() => this.#ping(), PING_INTERVAL_MS);
    // On a network that drops packets, the first attempt takes minutes to fail.
    setTimeout(() => this.#state === "connecting" && this.#setState("lost"), PING_TIMEOUT_MS);
  }

  /**
   * Send a request.
   *
   * @param {string} name
   * @param {object} fields
   * @param {ResponseHandler} handler
   * @returns {() => void} A function that stops the request's stream.
   */
  send(name, fields, handler) {
    if (!this.#isSignedIn) {
      handler.onError(connectionLost());
      return () => {};
    }
    const id = this.#write(name, fields);
    this.#handlers.set(id, handler);
    return () => {
      if (this.#handlers.delete(id)) this.#write("stop", { stream: id });
    };
  }

  /**
   * Convert a time to the node's clock, unless that is still unknown.
   *
   * @param {number} time Milliseconds since the Unix epoch, by this browser's clock.
   */
  toNodeTime(time) {
    return this.#clockOffsetMs === null ? undefined : Math.round(time + this.#clockOffsetMs);
  }

  get #isSignedIn() {
    return this.#state === "open" || this.#state === "unresponsive";
  }

  /** @param {WebSocket} socket */
  #use(socket) {
    const signIn = () => socket.send(JSON.stringify(this.#listener.credentials()));
    if (socket.readyState === WebSocket.OPEN) signIn();
    else socket.onopen = signIn;
    socket.onmessage = ({ data }) => this.#receive(JSON.parse(data));
    socket.onclose = () => this.#reconnectLater(socket.url);
    this.#socket = socket;
  }

  /**
   * @param {string} name
   * @param {object} fields
   */
  #write(name, fields) {
    this.#lastId += 1;
    // A node refuses a field that it does not know, even if the field is null.
    const set = Object.fromEntries(Object.entries(fields).filter(([, value]) => value !== null));
    this.#socket?.send(JSON.stringify({ ...set, v: 1, id: this.#lastId, do: name }));
    return this.#lastId;
  }

  /** @param {any} message */
  #receive(message) {
    this.#pingSentAt = null;
    if (message.token) {
      this.#listener.onToken(message.token);
    } else if (message.refused) {
      this.#setState("refused", message.refused);
    } else if (message.gossipchat) {
      this.#failedAttempts = 0;
      this.#setState("open");
      this.#sendPing();
      this.#listener.onGreeting(message);
    } else {
      if (this.#state === "unresponsive") this.#setState("open");
      this.#dispatch(message);
    }
  }

  /** @param {any} response */
  #dispatch(response) {
    const handler = this.#handlers.get(response.id);
    if (!handler) return;
    if ("item" in response) {
      handler.onItem(response.item);
      return;
    }
    this.#handlers.delete(response.id);
    if (response.error) handler.onError(new RequestError(response.error));
    else handler.onEnd(response.ok);
  }

  /** Detect a paused node, whose socket stays open. Only one ping is outstanding. */
  #ping() {
    if (!this.#isSignedIn) return;
    if (this.#pingSentAt === null) {
      this.#sendPing();
    } else if (Date.now() - this.#pingSentAt > PING_TIMEOUT_MS) {
      this.#setState("unresponsive");
    }
  }

  #sendPing() {
    const sentAt = Date.now();
    this.#pingSentAt = sentAt;
    /** @param {VersionInfo} version */
    const onEnd = (version) => {
      const roundTripMs = Date.now() - sentAt;
      // A ping that waited in a stalled socket says nothing about the clock.
      if (roundTripMs > PING_TIMEOUT_MS) return;
      this.#clockOffsetMs = version.time_ms - (sentAt + roundTripMs / 2);
    };
    this.send("version", {}, { onItem() {}, onEnd, onError() {} });
  }

  /** @param {string} url */
  #reconnectLater(url) {
    if (this.#state !== "refused") {
      this.#setState("lost");
      const delay = RETRY_DELAYS_MS[this.#failedAttempts] ?? RETRY_DELAYS_MS.at(-1);
      this.#failedAttempts += 1;
      setTimeout(() => this.#use(new WebSocket(url)), delay);
    }
    const handlers = [...this.#handlers.values()];
    this.#handlers.clear();
    for (const handler of handlers) handler.onError(connectionLost());
  }

  /**
   * @param {ConnectionState} state
   * @param {string} [refusal]
   */
  #setState(state, refusal) {
    if (state === this.#state) return;
    this.#state = state;
    this.#listener.onState(state, refusal);
  }
}
