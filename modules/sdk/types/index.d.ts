// The types of a module's definition. `runtime/manifest.js` checks the same structure at run time.

import type { Aggregate, AnyAggregate, ByCode, Definition, Types } from "./aggregate.js";
import type { CallDefinition } from "./calls.js";
import type { Contract, ContractType, Exports, ImportedAggregates, Items } from "./contracts.js";
import type { Capture, Mistakes } from "./mistakes.js";
import type { AnyTransaction, Inbox, Participant, Transaction, TransactionDefinition } from "./senders.js";
import type { AllColumns, OptionOf, PrivateTables, Publication, Sources, StateSource, TablesOf, View, WrittenView } from "./readers.js";
import type { Input, Outputs } from "./schema.js";

export type { Aggregate, Caller, CommandOf, Context, Effect, EventOf, EventsOf, Metadata, Random, Send, StateOf } from "./aggregate.js";
export type { Call, CallRequest, CallResponse, CallResult } from "./calls.js";
export type { BodyOf, DataOf } from "./contracts.js";
export type { CloudEvent, SourceRecord, Transact, Transaction, TransactionContext } from "./senders.js";
export type { Column, ManyRows, Meta, Row } from "./readers.js";
export type { Frozen, Json, JsonSchema, StandardSchema } from "./schema.js";

/** Messages about mistakes take the place of `api`, so that `tsc` prints them. */
type ApiOr<Messages> = [Messages] extends [never] ? 3 : Messages;

/** The members that `Module` and `WrittenModule` share. `Foreign` has the imported aggregates. */
interface Members<Aggregates, Publications, Calls, InboxName extends string, Transactions, Foreign> {
  description?: string;
  /** The results of `defineAggregate`, keyed by type name. A name has 1 to 64 characters of a-z, 0-9 and _. */
  aggregates?: Aggregates;
  publications?: { [Name in keyof Publications]: Publication<NoInfer<Aggregates & Foreign>, Publications[Name]> };
  calls?: { [Name in keyof Calls]: CallDefinition<Calls[Name]> };
  inboxes?: Record<InboxName, Inbox<NoInfer<Aggregates & Foreign>>>;
  /** The results of `defineTransaction`, keyed by transaction name. */
  transactions?: Transactions;
}

/** What `defineModule` returns. `Views` has all columns of each view, and `Tables` those of its private tables. */
export interface Module<Aggregates, Views, Publications, Tables = {}, Calls = {}, InboxName extends string = never, Transactions = {}, Foreign = {}>
  extends Members<Aggregates, Publications, Calls, InboxName, Transactions, Foreign> {
  api: 3;
  exports?: "all" | object;
  imports?: readonly Contract[];
  claims?: readonly string[];
  views?: {
    [Name in keyof Views]: View<Sources<NoInfer<Aggregates & Foreign>>, Views[Name], NoInfer<TablesOf<Tables, Name>>> &
      NoInfer<StateSource<Aggregates & Foreign, Views[Name]>>;
  } & ViewTables<Tables>;
}

/** What `defineModule` takes. */
interface WrittenModule<Api, Aggregates, Views, Publications, Calls, InboxName extends string, Transactions, Imports, Claim>
  extends Members<Aggregates, Publications, Calls, InboxName, Transactions, Imported<Imports>> {
  /**
   * The version of the module API, which is 3.
   *
   * A type error here is a mistake elsewhere in the module, and its text says where.
   */
  api: Api;
  views?: Views;
  /** What other modules may import. Everything else is private. */
  exports?: NoInfer<Exports<Aggregates, Views, Transactions>>;
  /** What the module uses of others: their contracts, or parts of them, from `phalanx modules contract`. */
  imports?: Imports;
  /** The namespaces in which the module's effects claim values. `handle` also covers `handle:acme`. */
  claims?: readonly Claim[];
}

type ItemsIn<Imports> = Imports extends readonly (infer Part)[] ? Items<Part> : never;
type Imported<Imports> = ImportedAggregates<ItemsIn<Imports>>;

type ViewTables<Tables> = { [Name in keyof Tables]: PrivateTables<Tables[Name]> };

/** `Written`, `From` and `Keys` hold each view's `columns`, `from` and `key`. */
type WrittenViews<Aggregates, Written, Tables, From, Keys> = {
  [Name in keyof Written]: WrittenView<NoInfer<Aggregates>, Written[Name], OptionOf<From, Name>, OptionOf<Keys, Name>, TablesOf<Tables, Name>>;
} & { [Name in keyof From]: { from?: From[Name] | AnyName } } & { [Name in keyof Keys]: { key?: Keys[Name] | AnyName } };
/** Without this, a misspelt name would reduce its whole view to `never`, and the errors would not name it. */
type AnyName = string & {};

type ViewColumns<Aggregates, Written, From, Keys> = {
  [Name in keyof Written]: AllColumns<Aggregates, Written[Name], OptionOf<From, Name>, OptionOf<Keys, Name>>;
};

/**
 * Parses JSON, or its UTF-8 bytes. An integer beyond ±(2^53 − 1) becomes a string of its digits, where `JSON.parse` would
 * round it.
 */
export function parseJson(json: Uint8Array | string): any;

/** Infers the types of an aggregate's functions from its schemas. It returns its argument. */
export function defineAggregate<
  Initial = {},
  StateSchema = unknown,
  Commands = {},
  Events = {},
  Rejections = {},
  CommandName extends string = never,
  EventName extends string = never,
  Presented = unknown,
  UniqueName extends string = never,
  Code extends string = never,
  Whole = unknown,
>(
  aggregate: Definition<Initial, StateSchema, Commands, Events, Rejections, CommandName, EventName, Presented, UniqueName, Code> & Capture<Whole>,
): Aggregate<Types<Initial, StateSchema, Commands, Events, ByCode<Rejections, NoInfer<Code>>, CommandName, EventName, NoInfer<UniqueName>>, Whole>;

/** Gives a call a type of its own, for `satisfies Call<typeof charge>` on an effect. It returns its argument. */
export function defineCall<Schema = unknown>(call: CallDefinition<Schema>): CallDefinition<Schema>;

/**
 * Infers the types of a transaction's states from its participants. It returns its second argument.
 * @param aggregates The participants' aggregate definitions, keyed by type name. For another module's type, give its
 * part of the contract, such as `warehouse.aggregates.product`.
 */
export function defineTransaction<
  Aggregates extends Record<string, AnyAggregate | ContractType>,
  const Participants extends readonly Participant<NoInfer<Aggregates>>[],
  Schema = unknown,
  Rejections = {},
  Code extends string = never,
  Whole = unknown,
>(
  aggregates: Aggregates,
  transaction: TransactionDefinition<NoInfer<Aggregates>, Schema, Rejections, Participants, Code> & Capture<Whole>,
): Transaction<{ body: Input<Schema>; rejections: Outputs<ByCode<Rejections, NoInfer<Code>>> }, Whole>;

/** Infers the types of a module's functions from the aggregates, columns and schemas. It returns its argument. */
export function defineModule<
  Aggregates extends Record<string, AnyAggregate> = {},
  Publications = {},
  const Tables = {},
  Calls = {},
  InboxName extends string = never,
  Transactions extends Record<string, AnyTransaction> = {},
  const Written = {},
  const From = {},
  const Keys = {},
  const Imports extends readonly Contract[] = [],
  Claim extends string = never,
  Whole = unknown,
>(
  module: WrittenModule<
    ApiOr<NoInfer<Mistakes<Whole, Aggregates, Transactions, Calls, ItemsIn<Imports>, Claim>>>,
    Aggregates,
    WrittenViews<Aggregates & Imported<Imports>, Written, Tables, From, Keys> & ViewTables<Tables>,
    Publications, Calls, InboxName, Transactions, Imports, Claim
  > & Capture<Whole>,
): Module<Aggregates, ViewColumns<Aggregates & Imported<Imports>, Written, From, Keys>, Publications, Tables, Calls, InboxName, Transactions, Imported<Imports>>;
