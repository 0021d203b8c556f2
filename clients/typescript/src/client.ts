// The entry point: a client for one cluster and one caller.

import { Aggregate } from "./aggregate.js";
import { type BatchResult, type ItemOptions, type TransactionItemOptions, itemOf, sendBatch, sendTransactions } from "./batch.js";
import { hasCode } from "./errors.js";
import { Handle } from "./handle.js";
import { stringify } from "./json.js";
import { Hub } from "./live/hub.js";
import { type CallOptions, type ClientOptions, type TokenSource, settingsOf } from "./options.js";
import { Queue, type QueueOptions } from "./queue/queue.js";
import { type Condition, Session } from "./session.js";
import { ResumingStream, type Stream, type StreamOptions } from "./stream.js";
import { Transport } from "./transport.js";
import type {
  AggregateType,
  BodyArguments,
  Command,
  EventOf,
  NamedTransaction,
  RejectionOf,
  TransactionBody,
  TransactionName,
  TransactionRejection,
  UniqueName,
  ViewName,
} from "./types.js";
import { segment } from "./url.js";
import { View } from "./views/view.js";
import { Subscription } from "./worker.js";
import { type Accepted, type Rejected, type TransactionReply, type WriteOptions, bodyOf, dryReply, noteTransaction, write } from "./writes.js";

export interface BatchOptions extends CallOptions {
  /** Stores rejections under the idempotency keys too, and keeps the keys whatever retention the nodes have. */
  lasting?: boolean | undefined;
  /**
   * Set this if another client or process has sent these keys without learning the outcome. Every failure is then an
   * unknown outcome, and a rejection is `uncertain`.
   */
  resend?: boolean | undefined;
  /** Waits for the outcomes of this client's earlier ordered writes to the same aggregates. Default: the client's option. */
  ordered?: boolean | undefined;
}

/** One item of a transaction: either a command, or a check of an aggregate's version. */
export type TransactionItem<Api = unknown> =
  | (Command<Api> & { ifMatch?: Condition | undefined })
  | { type: AggregateType<Api>; id: string; ifMatch: Condition; command?: never; body?: never };

export type TransactionResult<Api = unknown, N extends string = never> =
  | (Accepted & TransactionReply)
  | Rejected<TransactionRejection<Api, N>>;

export interface EventsOptions<T> extends StreamOptions {
  /** Where to begin without a `cursor`: `start` (the default), `now` or a comma-separated list of positions. */
  after?: string | undefined;
  aggregateType?: T | undefined;
  eventType?: string | undefined;
  shards?: readonly number[] | undefined;
}

/** Makes a client; it connects at its first call. `Api` is the type `paths` that openapi-typescript generates. */
export function connect<Api = unknown>(options: ClientOptions): Client<Api> {
  return new Client(options);
}

export class Client<Api = unknown> extends Handle {
  readonly #transport: Transport;
  readonly #hub: Hub;

  constructor(options: ClientOptions) {
    super();
    this.#transport = new Transport(settingsOf(options), options.positions ? Session.import(options.positions) : new Session());
    this.#hub = new Hub(this.#transport);
  }

  /** @internal Used by the React hooks. */
  get transport(): Transport {
    return this.#transport;
  }

  /**
   * Replaces the token, and reconnects all streams with it. Live queries drop their rows at once, unless both tokens are
   * JWTs of one subject. Writes in flight keep their original user's token.
   */
  setToken(token: string | TokenSource | undefined): void {
    this.#transport.credentials.set(token);
  }

  aggregate<T extends AggregateType<Api>>(type: T, id: string): Aggregate<Api, T> {
    return new Aggregate(this.#transport, type, id);
  }

  view<V extends ViewName<Api>>(name: V): View<Api, V> {
    return new View(this.#transport, name, this.#hub);
  }

  /**
   * The id of the aggregate that has `value`, exactly as the unique function `name` returns it. The answer reflects
   * every acknowledged command. It is undefined if no aggregate that the caller may read has the value.
   */
  async holder<T extends AggregateType<Api>>(type: T, name: UniqueName<Api, T>, value: string, { signal }: CallOptions = {}): Promise<string | undefined> {
    const path = `/v1/unique/${segment(type)}/${segment(name)}`;
    try {
      const { body } = await this.#transport.request({ method: "POST", path, body: stringify({ value }), expects: "aggregate_id" }, { signal });
      return (body as { aggregate_id: string }).aggregate_id;
    } catch (error) {
      if (hasCode(error, "aggregate-not-found")) return undefined;
      throw error;
    }
  }

  /** A pull subscription. */
  subscription(name: string): Subscription {
    return new Subscription(this.#transport, name);
  }

  /** Opens an offline queue, which starts sending the commands already in its store. */
  queue(options: QueueOptions<Api>): Queue<Api> {
    return new Queue(this.#transport, options);
  }

  /**
   * Sends up to 1,000 commands, totalling at most 1 MiB. Returns a result for each, even if the request
   * fails. The batch is not atomic. Each aggregate's commands run in order. If one fails, the rest are
   * `not_applied` with the code `skipped`.
   */
  async batch(
    commands: readonly (Command<Api> & ItemOptions)[],
    options: BatchOptions = {},
  ): Promise<BatchResult<RejectionOf<Api, AggregateType<Api>>>[]> {
    const { signal, lasting, resend, ordered = this.#transport.settings.ordered } = options;
    const { pending, order, session } = this.#transport;
    const given = commands as readonly (Command & ItemOptions)[];
    const items = given.map((command) => itemOf(session, command, resend));
    const callersKeys = new Set(given.flatMap((command) => command.key ?? []));
    const turn = order.turn(ordered ? items : []);
    const added = items.map((item) => pending.add(item, resend || session.isInDoubt(item.key) ? 0 : Date.now()));
    try {
      const results = await sendBatch<never>(this.#transport, items, { signal, lasting, resend, callersKeys, turn });
      for (const [index, result] of results.entries()) {
        const aggregates = ordered ? items.slice(index, index + 1) : [];
        if (result.status === "accepted") {
          pending.settle(added[index], result.position);
          Object.assign(result, order.accept(aggregates, result.key));
        } else if (result.status === "unknown" || (result.status === "rejected" && result.uncertain)) {
          order.doubt(aggregates, result.key);
        }
      }
      return this.#transport.trapped(results);
    } finally {
      for (const each of added) pending.settle(each);
      turn.end();
    }
  }

  /**
   * Sends up to 1,000 named transactions, totalling at most 1 MiB. Returns a result for each, even if the request
   * fails. Each is atomic, but the batch is not. Those that share a participant run in order. If one fails, the later
   * ones are `not_applied` with the code `skipped`.
   */
  async batchTransactions(
    transactions: readonly (NamedTransaction<Api> & TransactionItemOptions)[],
    options: Pick<BatchOptions, "signal" | "resend"> = {},
  ): Promise<BatchResult<TransactionRejection<Api, TransactionName<Api>>, TransactionReply>[]> {
    const { signal, resend } = options;
    const given = transactions as readonly (NamedTransaction & TransactionItemOptions)[];
    const callersKeys = new Set(given.flatMap((transaction) => transaction.key ?? []));
    return this.#transport.trapped(await sendTransactions<never>(this.#transport, given, { signal, resend, callersKeys }));
  }

  /**
   * Atomically runs a list of commands and conditions, or a named transaction that the application defines.
   *
   * @throws `NotAppliedError` if nothing was stored, and `UnknownOutcomeError` if the transaction may have been stored.
   */
  transaction(items: readonly TransactionItem<Api>[], options?: WriteOptions): Promise<TransactionResult<Api>>;
  transaction<N extends TransactionName<Api>>(
    name: N,
    ...rest: BodyArguments<TransactionBody<Api, N>, WriteOptions>
  ): Promise<TransactionResult<Api, N>>;
  async transaction(first: string | readonly unknown[], second?: unknown, third?: WriteOptions): Promise<unknown> {
    const { session } = this.#transport;
    const isNamed = typeof first === "string";
    const options = (isNamed ? third : (second as WriteOptions | undefined)) ?? {};
    const request = isNamed
      ? { path: `/v1/transactions/${segment(first)}`, body: bodyOf(second), aggregates: [] }
      : this.#list(first as readonly TransactionItem[]);
    return write(this.#transport, { ...request, expects: "results" }, options, ({ body, timeline }) => {
      const reply = body as { position: string; results: unknown[] };
      if (options.dryRun) return { ...reply, results: reply.results.map((result) => dryReply(result, timeline)) };
      return noteTransaction(session, body, timeline);
    });
  }

  /** Committed events, in order within each shard. */
  events<T extends AggregateType<Api> = AggregateType<Api>>(options: EventsOptions<T> = {}): Stream<EventOf<Api, T>> {
    const source = {
      path: "/v1/events",
      query: { aggregate_type: options.aggregateType, event_type: options.eventType, shards: options.shards },
      start: { after: options.after },
      read: (kind: string, data: unknown) => (kind === "message" ? this.#transport.checked(data as EventOf<Api, T>) : undefined),
    };
    return new ResumingStream(this.#transport, source, options);
  }

  /**
   * Returns a string to pass as another client's `positions`, so that its reads include this client's
   * writes. It fits in a cookie.
   */
  exportPositions(): string {
    return this.#transport.session.export();
  }

  #list(items: readonly TransactionItem[]) {
    const { session } = this.#transport;
    const conditions = items.map(({ type, id, ifMatch }) => (ifMatch === undefined ? undefined : session.expect(`${type}/${id}`, ifMatch)));
    const commands = items.map(({ type, id, command, body }, index) => ({
      aggregate_type: type,
      aggregate_id: id,
      command,
      body: command === undefined ? body : (body ?? {}),
      if_match: conditions[index]?.sequenceNumber,
    }));
    const headers = { "Phalanx-Timeline": session.timelineFor(conditions) };
    const outgoing = items.flatMap(({ type, id, command, body }) => (command === undefined ? [] : { type, id, command, body: stringify(body ?? {}) }));
    return { path: "/v1/transactions", body: stringify({ commands }), headers, aggregates: items, commands: outgoing };
  }
}
