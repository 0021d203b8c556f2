// The types of `world()`, which runs whole modules in memory for tests.

import type { Context, EventOf, StateOf, TypesOf } from "./aggregate.js";
import type { BodyOf, DataOf, Item, RejectionOf } from "./contracts.js";
import type { Module } from "./index.js";
import type { TablesOf } from "./readers.js";
import type { Empty, Frozen, Json, Outputs } from "./schema.js";
import type { Transaction } from "./senders.js";
import type { FixedRandom, Identity, PublicationTest, ViewTest } from "./testing.js";

/** A string stands for its bytes in UTF-8. */
type Bytes = Uint8Array | string | null;

interface TestRecord {
  key?: Bytes;
  /** Defaults to null, which makes a tombstone. */
  value?: Bytes;
  headers?: readonly (readonly [name: string, value: Bytes])[];
  /** Defaults to `test`. */
  topic?: string;
  partition?: number;
  /** Defaults to one more than the highest so far. Repeat an offset to simulate a record that is read again. */
  offset?: number;
  /** Epoch milliseconds. Defaults to the world's clock. */
  time?: number | null;
}

/** Epoch milliseconds, or RFC 3339 text. */
export type Time = number | string | Date;
/** Who sends a request, and when it occurred. Both default to `null`. The request's effects run as the same principal, with its metadata. */
export type Sender = Partial<Pick<Context, "principal" | "occurredAt" | "metadata">>;

/** A request's outcome. If the request was refused and the test does not check that, the world's next call throws. */
export interface Answer<Event, Rejections> {
  /** The request's own events, excluding those of its effects. Throws if the request was refused. */
  readonly events: readonly Event[];
  /** The rejection code, or `null` if the request was accepted. */
  readonly rejection: Code<Rejections> | "malformed-body" | null;
  thenAccepted(): this;
  /** Asserts acceptance with exactly these events. */
  thenEvents(...events: Event[]): this;
  /** Asserts that the request is rejected with this code, and with these `fields` if they are given. */
  thenRejected<C extends Code<Rejections>>(code: C, fields?: Frozen<Member<Rejections, C>>): this;
  /** Asserts a schema violation (at `pointer`, if given) or an inbox's refusal. */
  thenInvalid(pointer?: string): this;
}

export interface EndpointRequest {
  readonly method: string;
  /** Relative to the endpoint's URL, percent-encoded. */
  readonly path: string;
  readonly query: Readonly<Record<string, string>>;
  /** The request's headers, including `idempotency-key`, keyed by lower-case name. */
  readonly headers: Readonly<Record<string, string>>;
  readonly text: string;
  /** The parsed body, or `undefined` if the body is not JSON. */
  readonly json: any;
  /** The fields of a form body, keyed by their names as sent, such as `items[0][price]`. */
  readonly form: Readonly<Record<string, string>>;
}

export interface EndpointResponse {
  /** 200 by default. */
  status?: number;
  headers?: Record<string, string>;
  json?: Json;
  text?: string;
}

type Sendable = Item<"command" | "erase" | "transaction" | "call">;
type CallRejection<It extends Sendable> = It["kind"] extends "call" | "erase" ? string : never;
type SentTo<It extends Sendable> = (It["kind"] extends "command" | "erase" ? { id: string } : {}) & { body: It["kind"] extends "erase" ? Empty : BodyOf<It> };

/** `Code` is any key of a union of maps. `Member` is the value type for one key. */
type Code<Maps> = Maps extends unknown ? keyof Maps : never;
type Member<Maps, Key> = Maps extends unknown ? Maps[Key & keyof Maps] : never;

/** Each module's aggregates, views and so on, as maps by name. They are untyped unless it used `defineModule`. */
type Parts<M> =
  M extends Module<infer Aggregates, infer Views, infer Publications, infer Tables, infer _Calls, infer InboxName, infer Transactions, infer _Foreign>
    ? {
        aggregates: Aggregates;
        views: { [Name in keyof Views]: Pick<ViewTest<{}, Views[Name], TablesOf<Tables, Name>>, "rows" | "table" | "thenRows"> };
        publications: { [Name in keyof Publications]: Pick<PublicationTest<{}, Outputs<Publications[Name]>>, "events" | "thenPublished"> };
        inboxes: Record<InboxName, unknown>;
        transactions: { [Name in keyof Transactions]: Transactions[Name] extends Transaction<infer T> ? T : never };
      }
    : { aggregates: Record<string, unknown> } & Record<"views" | "publications" | "inboxes" | "transactions", Record<string, any>>;
type Names<M, Group> = Code<Member<Parts<M>, Group>>;
type Part<M, Group, Name> = Member<Member<Parts<M>, Group>, Name>;

type Types<M> = Names<M, "aggregates">;
type Commands<M, Type> = TypesOf<Part<M, "aggregates", Type>>["commands"];
type Events<M, Type = Types<M>> = Type extends unknown ? EventOf<Part<M, "aggregates", Type>> : never;
type RejectionsOf<M, Type = Types<M>> = TypesOf<Part<M, "aggregates", Type>>["rejections"] | { "aggregate-erased": Empty };
type UniqueName<M, Type> = Member<Member<RejectionsOf<M, Type>, "value-taken">, "unique">;
type BodyAndSender<Body> = {} extends Body ? [body?: Frozen<Body>, sender?: Sender] : [body: Frozen<Body>, sender?: Sender];

/** Each request returns once all of its effects, and all timers that are due, have been delivered. `M` is a union of modules. */
export interface World<M> {
  /** Epoch milliseconds. */
  readonly now: number;
  /** Sets the clock without firing timers, to simulate an outage. Overdue timers fire on the next request or `advance`. */
  at(time: Time): this;
  /** Moves the clock forward. Timers fire in order, each at its due time and with all of its effects. */
  advance(milliseconds: number): this;
  advanceTo(time: Time): this;
  /** Lets a transaction span any aggregates, as in a cluster with `cluster.shards = 1` or under `phalanx dev`. */
  oneShard(): this;
  /** Sets the random values that all later `decide` calls get, including calls caused by effects and timers. */
  random(fixed: FixedRandom): this;

  /**
   * Sets the handler for an endpoint's requests, replacing any earlier one. Failed calls are retried immediately, for
   * up to 100 attempts.
   */
  endpoint(name: string, handler: (request: EndpointRequest) => EndpointResponse): this;
  /** All requests that an endpoint has received, including retries. */
  requests(endpoint: string): EndpointRequest[];
  /**
   * Answers what the modules send to an import whose owner is not in the world. Without a result, or without a handler,
   * it is accepted. `output` is for a call.
   */
  answer<It extends Sendable>(imported: It, handler?: (request: SentTo<It>) => { rejection: RejectionOf<It> | CallRejection<It> } | { output: Json } | void): this;
  /** All that has been sent to such an import. */
  sent<It extends Sendable>(imported: It): SentTo<It>[];
  /** Stores an imported event of an absent owner, or sets an imported state. Set a state before the events that need it. */
  feed<It extends Item<"event" | "state">>(imported: It, id: string, value: Frozen<DataOf<It>>): this;
  /** Erases an aggregate of an absent owner. `imported` is any import of its type. */
  feedErasure(imported: Item<"command" | "event" | "state" | "erase">, id: string): this;
  /** The effects that were rejected and lack `rejected`, oldest first. A node lists these for an operator. `source` is `type/id`. */
  rejectedEffects(): { source: string; command: string; rejection: string }[];

  /** Sends a command as a client would. Throws if the command is internal. */
  send<Type extends Types<M>, Name extends keyof Commands<M, Type>>(
    type: Type,
    id: string,
    command: Name,
    ...rest: BodyAndSender<Commands<M, Type>[Name]>
  ): Answer<Events<M, Type>, RejectionsOf<M, Type>>;
  /** Runs a named transaction. It may be rejected by its own `decide`, or by one of the commands that it sends. */
  transact<Name extends Names<M, "transactions">>(
    name: Name,
    ...rest: BodyAndSender<Member<Part<M, "transactions", Name>, "body">>
  ): Answer<Events<M>, Member<Part<M, "transactions", Name>, "rejections"> | RejectionsOf<M> | { "cross-partition": Empty }>;
  /**
   * Delivers an event to an inbox. A duplicate yields no events. If some of the resulting commands are rejected, the
   * first rejection is reported, and the accepted commands are not undone.
   * @param body A CloudEvent. For an inbox with an `id` function, the webhook's body, as an object or as JSON text.
   * @param sender Defaults to `inbox:NAME`, which simulates a signed request. Resending a signed body with a different
   * event id is rejected with `event-conflict`, and so is a known id with other data.
   */
  receive(
    inbox: Names<M, "inboxes">,
    body: object | string,
    headers?: Record<string, string>,
    sender?: Pick<Sender, "principal">,
  ): Answer<Events<M>, RejectionsOf<M> | TransactionRejections<M> | { "event-conflict": Empty; "retryable-rejection": { rejection: string } }>;
  /**
   * Delivers a source's record to an inbox with a `decode` function, and answers as `receive` does. An ignored record
   * yields no events. An error of `decode`, for which a source would park the record, is thrown.
   */
  consume(
    inbox: Names<M, "inboxes">,
    record: TestRecord,
  ): Answer<Events<M>, RejectionsOf<M> | TransactionRejections<M> | { "event-conflict": Empty; "retryable-rejection": { rejection: string } }>;
  /**
   * Erases an aggregate, leaving it with its initial state and no events. No purge runs, so a view that is not
   * per-aggregate keeps its rows unless `onErased` removes them.
   */
  erase(type: Types<M>, id: string, sender?: Sender): Answer<never, Record<"erasure-refused" | "aggregate-not-found", Empty>>;

  state<Type extends Types<M>>(type: Type, id: string): StateOf<Part<M, "aggregates", Type>>;
  /** The state as this caller reads it. */
  presented(type: Types<M>, id: string, caller?: Identity): unknown;
  events<Type extends Types<M>>(type: Type, id: string): Events<M, Type>[];
  isErased(type: Types<M>, id: string): boolean;
  /** The id of the aggregate that has `value`, exactly as the unique function `name` returns it. */
  holder<Type extends Types<M>>(type: Type, name: UniqueName<M, Type>, value: string): string | undefined;
  /** Runs the view over the events so far. Throws if an event fails, which on a node would be parked. */
  view<Name extends Names<M, "views">>(name: Name): Part<M, "views", Name>;
  /** The messages published so far. */
  publication<Name extends Names<M, "publications">>(name: Name): Part<M, "publications", Name>;
}

/**
 * Creates a world that runs `modules`, with no events and with its clock at the Unix epoch. Throws if the modules are
 * invalid or incompatible.
 * @param modules The modules' default exports.
 */
export function world<Modules extends { api: number }[]>(...modules: Modules): World<Modules[number]>;

type TransactionRejections<M> = {
  [Name in Names<M, "transactions">]: Member<Part<M, "transactions", Name>, "rejections"> | { "cross-partition": Empty };
}[Names<M, "transactions">];
