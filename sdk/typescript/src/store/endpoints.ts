/** The nodes of a cluster, in the order in which to try them. */
export class Endpoints {
  readonly proxyNote: string;
  readonly #origins: readonly string[];
  #first: number;

  /** Starts at a random node, which spreads clients over the cluster. */
  constructor(origins: readonly string[], proxyNote: string) {
    this.proxyNote = proxyNote;
    this.#origins = origins;
    this.#first = Math.floor(Math.random() * origins.length);
  }

  inOrder(): string[] {
    return [...this.#origins.slice(this.#first), ...this.#origins.slice(0, this.#first)];
  }

  worked(origin: string): void {
    this.#first = this.#origins.indexOf(origin);
  }

  failed(origin: string): void {
    if (origin === this.#origins[this.#first]) this.#first = (this.#first + 1) % this.#origins.length;
  }
}
