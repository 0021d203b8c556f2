// The client's commands that have no outcome yet: the order in which they go out, and the list for optimistic rows.

import type { Credentials } from "./credentials.js";

export interface Outgoing {
  type: string;
  id: string;
  command: string;
  /** JSON text. */
  body: string;
  key: string;
}

export interface Pending {
  readonly command: Outgoing;
  /** `Credentials.user` when it was added. */
  readonly user: number;
  /** Set when it is accepted. */
  position?: string | undefined;
}

export interface Turn {
  /** Resolves when the earlier calls have their outcomes; absent if there are none. */
  ready: Promise<unknown> | undefined;
  end(): void;
}

export class PendingCommands {
  /** The oldest first. */
  readonly open = new Set<Pending>();
  readonly listeners = new Set<() => void>();
  readonly #credentials: Credentials;
  /** By `type/id`: resolves when all ordered calls so far have ended. */
  readonly #tails = new Map<string, Promise<unknown>>();

  constructor(credentials: Credentials) {
    this.#credentials = credentials;
  }

  add(command: Outgoing): Pending {
    const pending = { command, user: this.#credentials.user };
    this.open.add(pending);
    for (const listener of this.listeners) listener();
    return pending;
  }

  /** Without a position, the command is withdrawn. Only the first call counts. */
  settle(pending: Pending | undefined, position?: string): void {
    if (!pending || !this.open.delete(pending)) return;
    pending.position = position;
    for (const listener of this.listeners) listener();
  }

  /** Takes the next place for all these aggregates at once, so two calls never wait for each other. */
  turn(aggregates: readonly { type: string; id: string }[]): Turn {
    const names = aggregates.map(({ type, id }) => `${type}/${id}`);
    const earlier = names.flatMap((name) => this.#tails.get(name) ?? []);
    let end!: () => void;
    // A call that is cancelled while it waits must not let its successor overtake the earlier ones.
    const tail: Promise<void> = Promise.all([...earlier, new Promise<void>((resolve) => (end = resolve))]).then(() => {
      for (const name of names) if (this.#tails.get(name) === tail) this.#tails.delete(name);
    });
    for (const name of names) this.#tails.set(name, tail);
    return { ready: earlier.length > 0 ? Promise.all(earlier) : undefined, end };
  }
}
