// A parser for server-sent events. A message that the connection cuts short is never returned.

export interface Message {
  /** The event type. It is `message` if the server sent no `event` field. */
  event: string;
  id: string | undefined;
  /** The message's payload. It is absent if the message only updates the last event id. */
  data: string | undefined;
}

/** Parses one connection. Chunks may end anywhere, even inside a character. */
export class SseParser {
  readonly #decoder = new TextDecoder();
  #line = "";
  #endedInCarriageReturn = false;
  #message = emptyMessage();

  push(chunk: Uint8Array): Message[] {
    let text = this.#decoder.decode(chunk, { stream: true });
    if (text === "") return [];
    if (this.#endedInCarriageReturn && text.startsWith("\n")) text = text.slice(1);
    this.#endedInCarriageReturn = text.endsWith("\r");

    const lines = text.split(/\r\n|\r|\n/);
    lines[0] = this.#line + lines[0];
    this.#line = lines.pop() ?? "";
    const messages: Message[] = [];
    for (const line of lines) {
      if (line !== "") {
        this.#readField(line);
        continue;
      }
      if (this.#message.id !== undefined || this.#message.data !== undefined) messages.push(this.#message);
      this.#message = emptyMessage();
    }
    return messages;
  }

  #readField(line: string): void {
    const colon = line.indexOf(":");
    const name = colon < 0 ? line : line.slice(0, colon);
    const value = colon < 0 ? "" : line.slice(colon + 1).replace(/^ /, "");
    const message = this.#message;
    if (name === "data") message.data = message.data === undefined ? value : `${message.data}\n${value}`;
    else if (name === "event") message.event = value;
    else if (name === "id") message.id = value;
  }
}

function emptyMessage(): Message {
  return { event: "message", id: undefined, data: undefined };
}
