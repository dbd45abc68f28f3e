/** The sequence numbers of one registration. A number is outstanding until it is settled. */
export class SequenceNumbers {
  /** How far the cluster lets a number be ahead of the first outstanding one. */
  readonly #window: number;
  /** In ascending order. */
  readonly #outstanding = new Set<number>();
  #next = 1;

  constructor(window: number) {
    this.#window = window;
  }

  get next(): number {
    return this.#next;
  }

  get hasOutstanding(): boolean {
    return this.#outstanding.size > 0;
  }

  /** A request that carries this number acknowledges all lower ones. */
  get firstOutstanding(): number {
    const [first = this.#next] = this.#outstanding;
    return first;
  }

  /** Whether the window has space for a number, besides those that were promised to other writes. */
  hasSpace(promised = 0): boolean {
    return this.#next + promised - this.firstOutstanding < this.#window;
  }

  assign(): number {
    this.#outstanding.add(this.#next);
    return this.#next++;
  }

  /** Lets later requests acknowledge a write, which also stops it from ever running. */
  settle(sequence: number): void {
    this.#outstanding.delete(sequence);
  }
}
