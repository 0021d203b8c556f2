// Tracks the client's commands that have no outcome yet, so that live queries can show optimistic updates.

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
  /** The value of `Credentials.user` when the command was added. */
  readonly user: number;
  /**
   * `Date.now()` before the command's first attempt, or 0 if that time is unknown. Rows received before then cannot
   * include the command.
   */
  sentAt?: number | undefined;
  /** The command's log position, which is set once the command is accepted. */
  position?: string | undefined;
}

export class PendingCommands {
  /** The commands that have no outcome yet, oldest first. */
  readonly open = new Set<Pending>();
  readonly listeners = new Set<() => void>();
  readonly #credentials: Credentials;

  constructor(credentials: Credentials) {
    this.#credentials = credentials;
  }

  add(command: Outgoing, sentAt?: number): Pending {
    const pending = { command, user: this.#credentials.user, sentAt };
    this.open.add(pending);
    for (const listener of this.listeners) listener();
    return pending;
  }

  /** Marks a command as accepted at `position`, or withdraws it if there is no position. Later calls have no effect. */
  settle(pending: Pending | undefined, position?: string): void {
    if (!pending || !this.open.delete(pending)) return;
    pending.position = position;
    for (const listener of this.listeners) listener();
  }
}
