// Notices that a caller has disconnected, without letting Node act on it. Once Node does, body
// parsers skip the body and pipelines abort. Pausing the socket would hide it from us too.

import type { Socket } from "node:net";

/** After a TLS connection is reset, a write may never finish, and Node would keep the socket open. */
const LINGER_MS = 2000;

const connections = new WeakMap<Socket, Connection>();

/** What body parsers and handlers read to find out whether a socket is open. */
const OPEN = { readable: true, writable: true, destroyed: false };

export function connectionOf(socket: Socket): Connection {
  const connection = connections.get(socket) ?? new Connection(socket);
  connections.set(socket, connection);
  return connection;
}

/** Pipelined requests share a socket, so it has a set of watchers. */
export class Connection {
  readonly #socket: Socket;
  readonly #watchers = new Set<() => void>();
  readonly #withheld: (() => unknown)[] = [];
  #hasFailed = false;

  /** Node reports the end of the input with push(null), and a failed system call with destroy. */
  constructor(socket: Socket) {
    this.#socket = socket;
    const [push, destroy] = [socket.push.bind(socket), socket.destroy.bind(socket)];
    socket.push = (chunk: unknown, encoding) =>
      chunk === null && this.#withhold(() => push(null)) ? false : push(chunk, encoding);
    socket.destroy = (...args) => {
      if (!(args[0] as NodeJS.ErrnoException | undefined)?.syscall) return destroy(...args);
      this.#hasFailed = true;
      return this.#withhold(() => destroy(...args)) ? socket : destroy(...args);
    };
  }

  /**
   * Whether a response can still be sent. This stays true if the caller has closed only its own
   * direction of the connection.
   */
  get isWritable(): boolean {
    return !this.#hasFailed && this.#socket.writable;
  }

  /** Closes the socket. As with a disconnect, only the watchers notice. */
  release(): void {
    const socket = this.#socket;
    if (socket.destroyed || Object.hasOwn(socket, "destroyed") || this.#watchers.size === 0) return;
    const emit = socket.emit.bind(socket) as (...args: unknown[]) => boolean;
    socket.emit = (...args: unknown[]) => (args[0] === "close" && this.#withhold(() => emit(...args))) || emit(...args);
    socket.destroy();
    this.#hasFailed = true;
    for (const [name, value] of Object.entries(OPEN)) {
      Object.defineProperty(socket, name, { get: () => value, set: () => undefined, configurable: true });
    }
    this.#withhold(() => Object.keys(OPEN).map((name) => Reflect.deleteProperty(socket, name)));
  }

  /** Calls back if the caller has read none of the waiting output for a whole interval. */
  watchOutput(intervalMs: number, onStall: () => void): NodeJS.Timeout {
    // Only the handle shows the progress within one large write. Node's own timeout reads it too.
    const socket: Socket & { _handle?: { writeQueueSize?: number } | null } = this.#socket;
    const progress = () => [socket.bytesWritten - socket.writableLength, socket._handle?.writeQueueSize].join();
    let last = progress();
    return setInterval(() => {
      const previous = last;
      last = progress();
      if (last === previous && socket.writableLength > 0 && this.isWritable) onStall();
    }, intervalMs).unref();
  }

  /** Calls back if the caller disconnects. Returns a function that lets Node see the disconnect. */
  watch(onDisconnect: () => void): () => void {
    this.#watchers.add(onDisconnect);
    if (this.#withheld.length > 0) onDisconnect();
    return () => {
      if (!this.#watchers.delete(onDisconnect) || this.#withheld.length === 0) return;
      // A caller that has closed only its own direction still gets the response.
      setImmediate(() => {
        if (this.#watchers.size > 0) return;
        for (const report of this.#withheld.splice(0)) report();
        setTimeout(() => this.#socket.destroy(), LINGER_MS).unref();
      });
    };
  }

  #withhold(report: () => unknown): boolean {
    if (this.#watchers.size === 0) return false;
    this.#withheld.push(report);
    for (const watcher of this.#watchers) watcher();
    return true;
  }
}
