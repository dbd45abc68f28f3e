// KafkaJS leaves a broker that refuses connections, but keeps retrying one that does not respond.
// This makes a silent broker look like one that has stopped, through KafkaJS's public settings.

import net from "node:net";
import tls from "node:tls";

import type { ISocketFactoryArgs, KafkaConfig, RequestTimeoutEvent } from "kafkajs";

/** Long enough for KafkaJS's next retries, which then ask another broker for the new leaders. */
const REFUSE_MS = 10_000;
const KEEP_ALIVE_MS = 60_000; // as in KafkaJS

export class Sockets {
  /** The address of each open socket. */
  readonly #open = new Map<net.Socket, string>();
  readonly #silentAt = new Map<string, number>();

  constructor(readonly config: KafkaConfig) {}

  /** Each new client starts at the first address, so the latest silent one comes last. */
  readonly brokers = async (): Promise<string[]> => {
    const { brokers } = this.config;
    const addresses = typeof brokers === "function" ? await brokers() : brokers;
    return addresses.toSorted((a, b) => (this.#silentAt.get(a) ?? 0) - (this.#silentAt.get(b) ?? 0));
  };

  readonly connect = (options: ISocketFactoryArgs): net.Socket => {
    const address = `${options.host}:${options.port}`;
    if (performance.now() < (this.#silentAt.get(address) ?? -Infinity) + REFUSE_MS) throw silence(address);
    const socket = (this.config.socketFactory ?? openSocket)(options);
    this.#open.set(socket, address);
    socket.on("close", () => this.#open.delete(socket));
    return socket;
  };

  /** Fails the other requests to the broker too, and returns their error. */
  readonly abandon = ({ payload: { broker } }: RequestTimeoutEvent): Error => {
    const error = silence(broker);
    this.#silentAt.set(broker, performance.now());
    for (const [socket, address] of this.#open) if (address === broker) socket.destroy(error);
    return error;
  };
}

function silence(address: string): Error {
  return new Error(`the broker ${address} has not responded within the requestTimeout`);
}

function openSocket({ host, port, ssl, onConnect }: ISocketFactoryArgs): net.Socket {
  const usesTls = Boolean(ssl); // Despite its type, it can be null or a boolean.
  const serverName = net.isIP(host) ? {} : { servername: host };
  const socket = usesTls ? tls.connect({ host, port, ...serverName, ...ssl }) : net.connect({ host, port });
  return socket.once(usesTls ? "secureConnect" : "connect", onConnect).setKeepAlive(true, KEEP_ALIVE_MS);
}
