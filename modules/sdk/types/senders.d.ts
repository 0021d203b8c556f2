// Inboxes and transactions, which turn a request into commands for aggregates.

import type { Context, Metadata, OneCommand, Random, Rejection, SentTransaction, StateOf, TypesOf } from "./aggregate.js";
import type { Fields, FieldsSchema, Literals, Output, Returns } from "./schema.js";

/** A command, without its target's id. */
type Sent<Aggregates> = { [Type in keyof Aggregates]: { send: Type } & OneCommand<TypesOf<Aggregates[Type]>["commands"]> }[keyof Aggregates];

/** The `body` that an inbox's `map` function receives if the inbox has no `id` function. */
export interface CloudEvent<Data = any> {
  readonly source: string;
  readonly id: string;
  readonly type: string;
  readonly subject?: string;
  /** RFC 3339. */
  readonly time?: string;
  readonly data: Data;
  readonly [extension: string]: unknown;
}

/** A record of Kafka or a message of NATS, as an inbox's `decode` function receives it. */
export interface SourceRecord {
  /** The Kafka key, or the NATS subject. */
  readonly key: Uint8Array | null;
  /** Null for a Kafka tombstone. */
  readonly value: Uint8Array | null;
  /** Every header, with its name in the producer's case. A name may repeat. */
  readonly headers: readonly (readonly [name: string, value: Uint8Array | null])[];
  readonly topic: string;
  readonly partition: number;
  readonly offset: number;
  /** Epoch milliseconds. Null if a Kafka record has no timestamp. */
  readonly time: number | null;
}

interface ExactParser {
  /** Parses JSON, or its UTF-8 bytes, and gives an integer beyond ±(2^53 − 1) as a string of its digits. */
  readonly parseJson: (json: Uint8Array | string) => any;
}

/** The request's headers, keyed by lower-case name. Headers with credentials or signatures are left out. */
type Headers = Readonly<Record<string, string>>;

interface Annotated {
  /** Stored with the events. If it breaks a limit, the incoming event is refused. */
  metadata?: Metadata;
}

interface Retryable {
  /**
   * The rejections that only mean "too early", and make the sender repeat the event; `[]` makes all final. An inbox must
   * give it for a transaction, and for a command whose type has rejections.
   */
  retryable?: readonly string[];
}

type Mapped<Aggregates> = Annotated & Retryable & ((Sent<Aggregates> & { id: string | number }) | (SentTransaction & { send?: never; id?: never }));

export interface Inbox<Aggregates> {
  description?: string;
  /**
   * Reads a record of a Kafka or NATS source, in place of the JSON parser. `id` and `map` receive the result.
   * `undefined` ignores the record. A throw parks it, and so does a result with an integer beyond ±(2^53 − 1). It is
   * never called for an HTTP request.
   *
   * Without `id`, a result with `specversion` is identified as a CloudEvent, and any other by the record's offset.
   */
  decode?: (record: SourceRecord & ExactParser) => unknown;
  /**
   * Returns the id by which duplicate events are detected. If it returns `undefined`, an HTTP request is refused,
   * whereas a message from a Kafka or NATS source is identified by its offset. Without this function, the inbox
   * accepts CloudEvents.
   */
  id?: (body: any, headers: Headers) => string | number | undefined;
  /**
   * Turns an incoming event into commands; return `[]` to ignore the event. `body` is not validated. Annotate it with
   * your own type, or with `CloudEvent`.
   */
  map: (body: any, headers: Headers) => Returns<keyof Aggregates, readonly Mapped<Aggregates>[] | { refuse: string }>;
}

export interface Participant<Aggregates> {
  type: keyof Aggregates;
  id: string;
}

export interface TransactionContext extends Pick<Context, "now" | "principal" | "occurredAt" | "metadata"> {
  /** The number of events of each participant: 0 if it does not exist. */
  readonly sequences: readonly number[];
}

type StateOfParticipant<Aggregates, P> = P extends { type: infer Type extends keyof Aggregates } ? StateOf<Aggregates[Type]> : any;
type States<Aggregates, Participants> = { readonly [Index in keyof Participants]: StateOfParticipant<Aggregates, Participants[Index]> };

// `ByCode` would be simpler, but with a conditional type in its result, TypeScript widens the literals that `decide` returns.
type Rejected<Rejections, Code> = (Rejection<Rejections> & { rejection: string }) | { rejection: Code; detail?: string };

export interface TransactionDefinition<Aggregates, Schema, Rejections, Participants, Code extends string = never> {
  description?: string;
  /** The body's schema. Without one, the body is empty. */
  schema?: Schema & FieldsSchema;
  /** The schema of each rejection's fields, by its code. A list of codes declares rejections without fields. */
  rejections?: Rejections & (Record<string, FieldsSchema> | readonly Code[]);
  /** Returns the aggregates that take part. Declare this before `decide`, whose types are inferred from it. */
  participants: (body: NoInfer<Output<Schema>>) => Participants;
  /** Receives the states in participant order, and may send commands only to participants. */
  decide: (
    states: States<Aggregates, Participants>,
    body: NoInfer<Output<Schema>>,
    context: TransactionContext & Random,
  ) => NoInfer<readonly (Sent<Aggregates> & { id: string })[] | Rejected<Rejections, Code>>;
}

export interface TransactionTypes {
  body: unknown;
  rejections: object;
}

declare const types: unique symbol;

/** What `defineTransaction` returns. `_Written` is as in `Aggregate`. */
export interface Transaction<T extends TransactionTypes, _Written = unknown> {
  /** Type-only; absent at run time. */
  readonly [types]: T;
}

export type AnyTransaction = Transaction<TransactionTypes>;

/** Checks the body in an effect, a timer or an inbox: `{transaction: "Enrol", body} satisfies Transact<typeof Enrol>`. */
export type Transact<T extends AnyTransaction> = Fields<"body", T[typeof types]["body"]> &
  Retryable & { transaction: string; done?: Literals; rejected?: Literals; timer?: string; at?: number; cron?: string; zone?: string };
