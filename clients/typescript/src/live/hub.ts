// Manages a client's live queries. Queries that are added or removed in the same tick, as when a screen mounts, cause
// only one reconnect.

import { sleep, startTimer } from "../time.js";
import type { Transport } from "../transport.js";
import { Channel } from "./channel.js";
import { Entry, Floors, type Spec, keyOf } from "./entry.js";

/** The most queries that a node accepts on one `/v1/live` stream. */
const MAX_QUERIES = 100;
const TOKEN_CHECK_INTERVAL_MS = 2000;

export class Hub {
  readonly transport: Transport;
  readonly #floors: Floors;
  readonly #channels: Channel[] = [];
  #entries: Entry[] = [];
  #isUpdateDue = false;
  #watchingToken: AbortController | undefined;

  constructor(transport: Transport) {
    this.transport = transport;
    this.#floors = new Floors(transport.session);
    transport.credentials.subscribe(() => {
      for (const channel of this.#channels) channel.carry([]);
      this.#updateSoon();
    });
  }

  /**
   * Subscribes to a live query. An existing entry is shared only if it reflects the client's own writes. Calls
   * `listener` on each change until `leave` is called.
   */
  join(spec: Spec, listener: () => void): Entry {
    const [key, own, { user }] = [keyOf(spec), this.#floors.own(), this.transport.credentials];
    let entry = this.#entries.find((it) => it.key === key && it.user === user && it.state.status !== "failed" && it.positions.covers(own));
    if (!entry) this.#entries.push((entry = new Entry(this.transport, this.#floors, spec)));
    entry.listeners.add(listener);
    this.#updateSoon();
    return entry;
  }

  leave(entry: Entry, listener: () => void): void {
    entry.listeners.delete(listener);
    this.#updateSoon();
  }

  #updateSoon(): void {
    if (!this.#isUpdateDue) startTimer(0, () => this.#update());
    this.#isUpdateDue = true;
  }

  #update(): void {
    this.#isUpdateDue = false;
    this.#entries = this.#entries.filter((entry) => entry.listeners.size > 0);
    while (this.#channels.length * MAX_QUERIES < this.#entries.length) {
      this.#channels.push(new Channel(this.transport, this.#floors));
    }
    for (const [index, channel] of this.#channels.entries()) {
      channel.carry(this.#entries.slice(index * MAX_QUERIES, (index + 1) * MAX_QUERIES));
    }
    this.#watchingToken?.abort();
    this.#watchingToken = new AbortController();
    if (this.#entries.length > 0) void this.#watchToken(this.#watchingToken.signal);
  }

  /** Polls the token source to detect when another user signs in, which an open stream would not notice. */
  async #watchToken(signal: AbortSignal): Promise<void> {
    const { credentials } = this.transport;
    while (!signal.aborted && typeof credentials.source === "function") {
      await credentials.check();
      await sleep(TOKEN_CHECK_INTERVAL_MS, signal);
    }
  }
}
