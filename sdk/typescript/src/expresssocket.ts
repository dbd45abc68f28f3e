// Notices that a caller has disconnected, without letting Node act on it. Once Node does, body
// parsers skip the body and pipelines abort. Pausing the socket would hide it from us too.

import type { Socket } from "node:net";

/** After a TLS connection is reset, a write may never finish, and Node would keep the socket open. */
const LINGER_MS = 2000;

const connections = new WeakMap<Socket, Connection>();

/** Calls back if the caller disconnects. Returns a function that lets Node see the disconnect. */
export function hideDisconnect(socket: Socket, onDisconnect: () => void): () => void {
  const connection = connections.get(socket) ?? new Connection(socket);
  connections.set(socket, connection);
  return connection.watch(onDisconnect);
}

/** Pipelined requests share a socket, so it has a set of watchers. */
class Connection {
  readonly #socket: Socket;
  readonly #watchers = new Set<() => void>();
  readonly #withheld: (() => unknown)[] = [];

  /** Node reports the end of the input with push(null), and a failed system call with destroy. */
  constructor(socket: Socket) {
    this.#socket = socket;
    const [push, destroy] = [socket.push.bind(socket), socket.destroy.bind(socket)];
    socket.push = (chunk: unknown, encoding) =>
      chunk === null && this.#withhold(() => push(null)) ? false : push(chunk, encoding);
    socket.destroy = (...args) =>
      (args[0] as NodeJS.ErrnoException | undefined)?.syscall && this.#withhold(() => destroy(...args))
        ? socket
        : destroy(...args);
  }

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
