// Aggregates: their definition, and the types that follow from it.

import type { ContractType, ImportedTypes, Items } from "./contracts.js";
import type { Meta } from "./readers.js";
import type { Fields, FieldsSchema, Frozen, IfTyped, Input, Json, JsonSchema, Literals } from "./schema.js";
import type { OneEvent, Output, Outputs, Returns, StandardSchema } from "./schema.js";

/** The context in which an aggregate's functions run. Times are epoch milliseconds. */
export interface Context {
  readonly id: string;
  /** In `decide`, the number of events so far. In `effects`, the sequence number of the event. */
  readonly sequence: number;
  readonly now: number;
  readonly principal: string | null;
  /** When the command happened, if its sender specified that. For a cron timer's command, when it was due. */
  readonly occurredAt: number | null;
  /** An effect's command has that of the event that set it off, unless another module sent it. */
  readonly metadata: Metadata;
}

/**
 * What the sender of a command said about it, such as `{reason: "refund"}`. Nothing has verified that text. A context or
 * a `meta` that is spread or serialized leaves it out.
 */
export type Metadata = Readonly<Record<string, string | undefined>>;

/** Secure random values, available in the context of `decide`. */
export interface Random {
  /** Returns a version 4 UUID. */
  uuid(): string;
  /** Returns 1 to 1,024 random bytes as lower-case hex. */
  randomHex(bytes: number): string;
}

/** The caller who reads a state. Without authentication, `principal` is `null`, and `roles` and `claims` are empty. */
export interface Caller {
  /** The aggregate's id. */
  readonly id: string;
  readonly principal: string | null;
  readonly roles: readonly string[];
  /** The caller's claims. Of a JWT's claims and of claims from views, only those that the caller's roles reference as `{claim:NAME}`. */
  readonly claims: { readonly [name: string]: readonly string[] | undefined };
}

/** The types of one aggregate. `commands`, `events` and `rejections` each map names to types. */
export interface AggregateTypes {
  state: unknown;
  /** Each command's body, as a client sends it. */
  commands: object;
  /** Each event's data, as it is stored. */
  events: object;
  rejections: object;
}

declare const types: unique symbol;

/** What `defineAggregate` returns. `_Written` is the type of its argument, for `defineModule`. It does not affect assignability. */
export interface Aggregate<T extends AggregateTypes, _Written = unknown> {
  /** Type-only; absent at run time. */
  readonly [types]: T;
}

export type AnyAggregate = Aggregate<AggregateTypes>;
export type TypesOf<A> =
  A extends Aggregate<infer T> ? T : A extends ContractType ? ImportedTypes<Items<A>> : { state: any; commands: Untyped; events: Untyped; rejections: Untyped };
type Untyped = Record<string, Record<string, any>>;

export type StateOf<A> = Frozen<TypesOf<A>["state"]>;
/** Maps an aggregate's event names to their data types. */
export type EventsOf<A> = TypesOf<A>["events"];
/** Any event of the aggregate `A`, as `{type, data}`. */
export type EventOf<A> = OneEvent<EventsOf<A>>;
/** Any command of the aggregate `A`, as `{command, body}`. */
export type CommandOf<A> = OneCommand<TypesOf<A>["commands"]>;
/**
 * Checks a command for another aggregate: `{send: "seat", id, command: "Hold", body} satisfies Send<typeof seat>`.
 * `defineModule` checks it too, but names only the function. Two aggregates cannot use it for each other.
 */
export type Send<A> = { send: string; id: string; done?: Literals; rejected?: Literals } & CommandOf<A>;

export type OneCommand<Bodies> = { [Name in keyof Bodies]: { command: Name } & Fields<"body", Bodies[Name]> }[keyof Bodies];

/** A `rejected` reply. `field` names the body field that Phalanx fills with the rejection code, so `body` omits it. */
type WithCode<Name, Body> = {
  [Field in keyof Body]-?: string extends Body[Field] ? { command: Name; field: Field } & Fields<"body", Omit<Body, Field>> : never;
}[keyof Body];

/** The command that Phalanx sends back to this aggregate when an effect is done, or when it is rejected. */
interface Replies<Bodies> {
  done?: OneCommand<Bodies> & { field?: never };
  /** Without it, a rejection is listed for an operator. `"ignore"` says that it is normal. */
  rejected?: "ignore" | (OneCommand<Bodies> & { field?: never }) | { [Name in keyof Bodies]: WithCode<Name, Bodies[Name]> }[keyof Bodies];
}

/** A call's `done` reply. `field` names the body field that Phalanx fills with the output, so `body` omits it. */
type WithOutput<Name, Body> = { [Field in keyof Body]-?: { command: Name; field: Field } & Fields<"body", Omit<Body, Field>> }[keyof Body];

interface CallReplies<Bodies> {
  done?: (OneCommand<Bodies> & { field?: never }) | { [Name in keyof Bodies]: WithOutput<Name, Bodies[Name]> }[keyof Bodies];
  rejected?: Replies<Bodies>["rejected"];
}

export type AnyBody = { readonly [field: string]: Json | undefined };

type EffectKind = "timer" | "cancel" | "send" | "claim" | "release" | "erase" | "eraseAt" | "call";
type Only<Kind extends EffectKind, Value = string> = { [_ in Kind]: Value } & { [_ in Exclude<EffectKind, Kind>]?: never };

interface Cron {
  /** Five fields, or six with the seconds first. The timer repeats until it is cancelled or replaced. */
  cron: string;
  /** An IANA name; UTC by default. */
  zone?: string;
  at?: never;
}

/** A request to run a named transaction, which the module defines or imports. */
export interface SentTransaction {
  transaction: string;
  body?: AnyBody;
  command?: never;
}

/** What an event or an erasure sets off. `Bodies` are the aggregate's command bodies. */
export type Effect<Bodies = Untyped> =
  | (Only<"timer"> & ({ at: number; cron?: never; zone?: never } | Cron) & (OneCommand<Bodies> | SentTransaction))
  | Only<"cancel">
  | (Only<"send"> & { id: string; command: string; body?: AnyBody } & Replies<Bodies>)
  | (Only<never> & SentTransaction & Replies<Bodies>)
  | (Only<"call"> & { body?: AnyBody } & CallReplies<Bodies>)
  | (Only<"claim"> & { value: string } & Replies<Bodies>)
  | (Only<"release"> & { value: string })
  | (Only<"erase"> & { id: string } & Replies<Bodies>)
  | Only<"eraseAt", number | null>;

export type Rejection<Schemas> = {
  [Code in keyof Schemas]: { rejection: Code; detail?: string } & Frozen<WithoutEmpty<Input<Schemas[Code]>>>;
}[keyof Schemas];
/** The schemas of rejections by their codes, also if `rejections` is a list of `Code`. */
export type ByCode<Rejections, Code extends string> = Rejections extends readonly unknown[] ? Record<Code, unknown> : Rejections;
type WithoutEmpty<T> = T extends Record<string, never> ? (string extends keyof T ? (0 extends 1 & T[string] ? T : {}) : T) : T;

type State<Initial, Schema> = IfTyped<Schema, Output<Schema>, Initial>;
type SchemaOf<Schemas, Name> = Name extends keyof Schemas ? Schemas[Name] : unknown;
type Taken<Schemas, Names extends string> = { [Name in Names]: Input<SchemaOf<Schemas, Name>> };

export interface Types<Initial, StateSchema, Commands, Events, Rejections, CommandName extends string, EventName extends string, UniqueName = never> {
  state: State<Initial, StateSchema>;
  commands: Taken<Commands, CommandName>;
  events: { [Name in EventName]: Output<SchemaOf<Events, Name>> };
  rejections: [UniqueName] extends [never] ? Outputs<Rejections> : WithValueTaken<Outputs<Rejections>, UniqueName>;
}

type WithValueTaken<Own, Name> = {
  [Code in keyof Own | "value-taken"]: (Code extends keyof Own ? Own[Code] : never) | (Code extends "value-taken" ? { unique: Name } : never);
};

type UniqueValue = string | false | null | undefined;

interface CommandDefinition<S, Schema, Outcome> {
  description?: string;
  /** The body's schema. Without one, the body is empty. */
  schema?: Schema & FieldsSchema;
  /** If `true`, only effects may send this command, and clients may not. A command that is named in `done` or `rejected` must say it. */
  internal?: boolean;
  decide: (state: S, body: NoInfer<Output<Schema>>, context: Context & Random) => Outcome;
}

interface StoredEvent<Schema> {
  description?: string;
  /** The data's schema. Without one, the data is empty. */
  schema?: Schema & FieldsSchema;
  version?: number;
  /** Maps each earlier version to a function that converts its data to the next version. */
  upcast?: Record<number, (old: any, meta: Meta) => object>;
}

interface LiveEvent<S, Data, Effects, Names> {
  evolve: (state: NoInfer<S>, data: NoInfer<Data>) => Returns<Names, S>;
  /** Returns the effects that this event sets off. `state` is the state after the event. */
  effects?: (state: NoInfer<S>, data: NoInfer<Data>, context: Context) => Returns<Names, readonly Effects[]>;
  /** Recomputes the event's data from the preceding state, for what-if queries. */
  reconsider?: (state: NoInfer<S>, data: NoInfer<Data>) => Returns<Names, Data | undefined>;
  replace?: never;
}

interface RetiredEvent<Data, Events, Names> {
  /** Returns the events that replace this one when it is read. A returned event with an older `version` is upcast. */
  replace: (data: NoInfer<Data>, meta: Meta) => Returns<Names, readonly (Events | { type: string; version: number; data?: object })[]>;
  evolve?: never;
}

/**
 * An aggregate's definition. `Commands` and `Events` map names to schemas. `CommandName` and `EventName` are separate
 * type parameters, because TypeScript cannot infer such a map if none of its entries has a schema.
 */
export interface Definition<
  Initial,
  StateSchema,
  Commands,
  Events,
  Rejections,
  CommandName extends string,
  EventName extends string,
  Presented = unknown,
  UniqueName extends string = never,
  Code extends string = never,
> {
  description?: string;
  /** Types and documents the state. Its defaults stand in for `initial`, and a command fails if it makes the state violate it. */
  state?: StateSchema & (StandardSchema<unknown, unknown> | JsonSchema);
  initial?: IfTyped<StateSchema, NoInfer<Frozen<Output<StateSchema>>>, Initial>;
  /**
   * Pure functions that each return up to 16 unique values of a state. A command is rejected with `value-taken` if
   * another aggregate of this type already holds one of the values. Null, undefined, `""` and `false` are ignored,
   * even in a list.
   */
  unique?: Record<UniqueName, (state: NoInfer<Frozen<State<Initial, StateSchema>>>, id: string) => UniqueValue | readonly UniqueValue[]>;
  /**
   * Returns what a caller sees in place of the state, in fresh reads, `?state=true` and watches. It must be pure, and
   * cannot read the clock.
   */
  present?: (
    state: NoInfer<Frozen<State<Initial, StateSchema>>>,
    caller: Caller,
  ) => Returns<EventName, IfTyped<Presented, Frozen<Input<Presented>>, {} | null>>;
  /**
   * The schema of what `present` returns. Undeclared fields are dropped, and the result is validated. OpenAPI and the
   * generated clients take their types from this schema.
   */
  presented?: Presented & (StandardSchema<unknown, unknown> | JsonSchema);
  /** Increase this when you change the code so that the same events produce a different state. */
  stateVersion?: number;
  /** The reasons that a client may give for reading the state directly, each with a rate limit in reads per second. */
  justifications?: Record<string, number | { perSecond: number; description?: string }>;
  /** The schema of each rejection's fields, by its code. A list of codes declares rejections without fields. */
  rejections?: Rejections & (Record<string, FieldsSchema> | readonly Code[]);
  commands?: Record<CommandName, unknown> & {
    [Name in keyof Commands]: CommandDefinition<
      NoInfer<Frozen<State<Initial, StateSchema>>>,
      Commands[Name],
      Returns<EventName, readonly OneEvent<Taken<Events, EventName>>[] | Rejection<ByCode<Rejections, Code>>>
    >;
  };
  events?: Record<EventName, unknown> & {
    [Name in keyof Events]: StoredEvent<Events[Name]> &
      (
        | LiveEvent<Frozen<State<Initial, StateSchema>>, Frozen<Output<Events[Name]>>, Effect<Taken<Commands, CommandName>>, EventName>
        | RetiredEvent<Frozen<Output<Events[Name]>>, OneEvent<Taken<Events, EventName>>, EventName>
      );
  };
  /** Define this to make the aggregate erasable. It returns the effects of the erasure, or a rejection to refuse it. */
  erase?: (
    state: NoInfer<Frozen<State<Initial, StateSchema>>>,
    context: Context,
  ) => Returns<EventName, readonly Effect<Taken<Commands, CommandName>>[] | { rejection: string; detail?: string }>;
}
