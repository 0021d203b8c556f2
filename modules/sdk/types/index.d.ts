// The types of a module's definition. `runtime/manifest.js` checks the same structure at run time.

import type { Aggregate, AnyAggregate, ByCode, Definition, Types } from "./aggregate.js";
import type { CallDefinition } from "./calls.js";
import type { Capture, Mistakes } from "./mistakes.js";
import type { AnyTransaction, Inbox, Participant, Transaction, TransactionDefinition } from "./senders.js";
import type { AllColumns, Columns, OptionOf, PrivateTables, Publication, Sources, StateSource, TablesOf, View, WrittenView } from "./readers.js";
import type { Input, Outputs } from "./schema.js";

export type { Aggregate, AnyEffect, Caller, CommandOf, Context, DeclaredEffect, Effect, EventOf, EventsOf, Random, Send, StateOf } from "./aggregate.js";
export type { Call, CallRequest, CallResponse, CallResult } from "./calls.js";
export type { CloudEvent, SourceRecord, Transact, Transaction, TransactionContext } from "./senders.js";
export type { Column, ForeignEvents, ManyRows, Meta, Row, Rows } from "./readers.js";
export type { Frozen, Json, JsonSchema, StandardSchema } from "./schema.js";

type ApiVersion = 1 | 2 | 3;

/**
 * A module's definition.
 *
 * Leave the type parameter `Defining` unset. View handlers then accept plain `Rows`, so test doubles need no
 * `getMany`. Only `defineModule` sets `Defining`, to give handlers `ManyRows`. It sets it to `any`, so that both forms
 * of `Module` stay assignable to each other, even in generic code. The parameters after it are also only for
 * `defineModule`, which infers the short forms of views through them.
 */
export interface Module<
  Aggregates,
  Views,
  Publications,
  Tables = {},
  Calls = {},
  InboxName extends string = never,
  Transactions = {},
  in out Defining = false,
  Api extends ApiVersion = ApiVersion,
  Written = {},
  From = {},
  Keys = {},
  Messages = never,
> {
  /**
   * The version of the module API. Use 3, which has shorter forms and stricter checks than 2.
   *
   * A type error here is a mistake elsewhere in the module, and its text says where.
   */
  api: [Messages] extends [never] ? Api : Messages;
  description?: string;
  /** The results of `defineAggregate`, keyed by type name. A name has 1 to 64 characters of a-z, 0-9 and _. */
  aggregates?: Aggregates;
  views?: ([Api] extends [3] ? ShortViews<Aggregates, Written, Tables, From, Keys> : LongViews<Aggregates, Views, Tables, Defining>) & {
    [Name in keyof Tables]: PrivateTables<Tables[Name]>;
  };
  publications?: { [Name in keyof Publications]: Publication<NoInfer<Aggregates>, Publications[Name]> };
  calls?: { [Name in keyof Calls]: CallDefinition<Calls[Name]> };
  inboxes?: Record<InboxName, Inbox<NoInfer<Aggregates>>>;
  /** The results of `defineTransaction`, keyed by transaction name. */
  transactions?: Transactions;
  /** The versions of other modules' events that this module's handlers support, such as `{seat: {Held: 2}}`. */
  accepts?: Record<string, Record<string, number>>;
}

type LongViews<Aggregates, Views, Tables, Defining> = {
  [Name in keyof Views]: View<Sources<NoInfer<Aggregates>>, Views[Name], NoInfer<TablesOf<Tables, Name>>, Defining> &
    NoInfer<StateSource<Aggregates, Views[Name]>>;
};

/** The views of `api: 3`. `Written`, `From` and `Keys` hold each view's `columns`, `from` and `key`. */
type ShortViews<Aggregates, Written, Tables, From, Keys> = {
  [Name in keyof Written]: WrittenView<NoInfer<Aggregates>, Written[Name], OptionOf<From, Name>, OptionOf<Keys, Name>, TablesOf<Tables, Name>>;
} & { [Name in keyof From]: { from?: From[Name] | AnyName } } & { [Name in keyof Keys]: { key?: Keys[Name] | AnyName } };
/** Without this, a misspelt name would reduce its whole view to `never`, and the errors would not name it. */
type AnyName = string & {};

type ViewColumns<Aggregates, Written, From, Keys> = {
  [Name in keyof Written]: AllColumns<Aggregates, Written[Name], OptionOf<From, Name>, OptionOf<Keys, Name>>;
};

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
 * @param aggregates The participants' aggregate definitions, keyed by type name. Types that are declared in
 * `ForeignEvents` may be left out.
 */
export function defineTransaction<
  Aggregates extends Record<string, AnyAggregate>,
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
  const Views extends Record<string, Columns> = {},
  Publications = {},
  const Tables = {},
  Calls = {},
  InboxName extends string = never,
  Transactions extends Record<string, AnyTransaction> = {},
  Api extends ApiVersion = ApiVersion,
  const Written = {},
  const From = {},
  const Keys = {},
  Whole = unknown,
>(
  module: Module<
    Aggregates, Views, Publications, Tables, Calls, InboxName, Transactions, any, Api, Written, From, Keys,
    NoInfer<[Api] extends [3] ? Mistakes<Whole, Aggregates, Transactions, Calls> : never>
  > & Capture<Whole>,
): Module<Aggregates, [Api] extends [3] ? ViewColumns<Aggregates, Written, From, Keys> : Views, Publications, Tables, Calls, InboxName, Transactions>;
