// Parses server-sent events.

export interface ServerEvent {
  name: string;
  id: string | undefined;
  data: string;
}

/** Splits one response into events. An unfinished event is never returned. */
export class EventParser {
  readonly #decoder = new TextDecoder();
  readonly #fields = new Map<string, string>();
  #data: string[] = [];
  #line = "";

  *feed(chunk: Uint8Array): Generator<ServerEvent, void> {
    const lines = this.#decoder.decode(chunk, { stream: true }).split("\n");
    const rest = lines.pop() ?? "";
    for (const line of lines) {
      const whole = this.#line + line;
      this.#line = "";
      const event = this.#takeLine(whole.endsWith("\r") ? whole.slice(0, -1) : whole);
      if (event) yield event;
    }
    this.#line += rest;
  }

  #takeLine(line: string): ServerEvent | undefined {
    if (line === "") return this.#endEvent();
    const [name = ""] = line.split(":", 1);
    const value = line.slice(name.length + 1).replace(/^ /, "");
    if (name === "data") this.#data.push(value);
    else this.#fields.set(name, value);
    return undefined;
  }

  #endEvent(): ServerEvent | undefined {
    const event = { name: this.#fields.get("event") ?? "", id: this.#fields.get("id"), data: this.#data.join("\n") };
    this.#fields.clear();
    this.#data = [];
    return event.data === "" ? undefined : event;
  }
}
