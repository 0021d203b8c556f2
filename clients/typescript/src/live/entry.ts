// What the client knows of one query. Equal live queries share an entry.

import type { PhalanxError } from "../errors.js";
import { stringify } from "../json.js";
import { Positions, type Session } from "../session.js";
import type { Transport } from "../transport.js";
import { type Query, withQuery } from "../url.js";

export interface Spec {
  view: string;
  path: string;
  query: Query;
  /** The member of a result that holds its items. */
  items: "rows" | "groups";
}

export interface EntryState {
  status: "loading" | "live" | "reconnecting" | "failed";
  /** `null` once the caller has lost access. */
  result?: object | null | undefined;
  error?: unknown;
}

/** Maps each list of rows to the time at which it arrived, from `Date.now()`. */
export const arrivals = new WeakMap<object, number>();

/**
 * Whether the error means that the caller may no longer see the rows. A 401 counts, because the request has already
 * been retried if the token could be refreshed.
 */
export function deniesAccess(error: unknown): boolean {
  const status = (error as PhalanxError | undefined)?.status;
  return status === 401 || status === 403;
}

export function keyOf({ path, query }: Spec): string {
  return withQuery(path, query);
}

/**
 * Tracks the positions that each view's results must include. They cover the client's writes and its earlier reads, so
 * reads are monotonic.
 */
export class Floors {
  readonly #session: Session;
  readonly #seen = new Map<string, Positions>();
  /**
   * The positions of this client's writes that a node has refused, for example after a restore. Live queries stop
   * sending them. The session keeps them, so that the next ordinary read fails and reports the lost writes.
   */
  #refused: string | undefined;

  constructor(session: Session) {
    this.#session = session;
  }

  own(): string {
    const own = this.#session.after();
    return own === this.#refused ? "" : own;
  }

  of(view: string): Positions {
    return new Positions().add(this.own()).add(String(this.#seen.get(view) ?? ""));
  }

  raise(view: string, positions: string): void {
    this.#seen.set(view, (this.#seen.get(view) ?? new Positions()).add(positions));
  }

  /** Stops sending positions that the cluster has refused, as after a restore. */
  forget(): void {
    this.#refused = this.#session.after();
    this.#seen.clear();
  }
}

export class Entry {
  readonly spec: Spec;
  readonly key: string;
  readonly user: number;
  readonly listeners = new Set<() => void>();
  state: EntryState = { status: "loading" };
  /** The node's cursor for the result. */
  cursor: string | undefined;
  /** The positions that the result includes. Before the first result, these are the positions that it must include. */
  positions: Positions;
  /**
   * The highest positions that the result may include. Exceeds `positions` only if the query reads several views and
   * they are at different positions.
   */
  furthest: Positions | undefined;
  readonly #transport: Transport;
  readonly #floors: Floors;
  /** The result as JSON, without its lag. Used to detect that a new connection has delivered the same result again. */
  #text: string | undefined;

  constructor(transport: Transport, floors: Floors, spec: Spec) {
    this.spec = spec;
    this.key = keyOf(spec);
    this.user = transport.credentials.user;
    this.positions = floors.of(spec.view);
    this.#transport = transport;
    this.#floors = floors;
  }

  showResult(body: unknown, cursor: string, timeline: string): void {
    const { lag, ...page } = body as { lag: unknown; rows?: object[]; groups?: object[]; truncated?: boolean };
    try {
      this.#transport.checked(page);
    } catch (error) {
      return this.fail(error);
    }
    const fresh = this.spec.items === "rows" ? page : { groups: page.groups, truncated: page.truncated };
    const text = stringify([timeline, fresh], false);
    const result = (text === this.#text && this.state.result) || fresh;
    this.#text = text;
    if (page.rows) arrivals.set(page.rows, Date.now());
    for (const row of page.rows ?? []) this.#transport.session.gaveRow(row, timeline);
    this.#advance(cursor);
    this.#set({ status: "live", result: withLag(result, lag) });
  }

  /** Updates the result's lag. If `cursor` is given, the result is still valid at that cursor. */
  showLag(lag: unknown, cursor: string | undefined): void {
    if (cursor !== undefined) this.#advance(cursor);
    this.#set({ ...this.state, result: this.state.result && withLag(this.state.result, lag) });
  }

  /** Marks the query as reconnecting because of `error`. */
  interrupt(error: PhalanxError): void {
    this.#set({ status: "reconnecting", result: deniesAccess(error) ? null : this.state.result, error });
  }

  fail(error: unknown): void {
    this.#set({ status: "failed", result: deniesAccess(error) ? null : this.state.result, error });
  }

  #advance(cursor: string): void {
    // A cursor has up to two lists of positions. The result includes all events up to the first, and
    // maybe some up to the second.
    const [positions = "", furthest = positions] = cursor.split("/");
    this.cursor = cursor || undefined;
    this.positions = new Positions().add(positions);
    this.furthest = new Positions().add(furthest);
    this.#floors.raise(this.spec.view, furthest);
  }

  #set(state: EntryState): void {
    this.state = state;
    for (const listener of this.listeners) listener();
  }
}

function withLag(result: object, lag: unknown): object {
  return stringify((result as { lag?: unknown }).lag, false) === stringify(lag, false) ? result : { ...result, lag };
}
