// The mistakes that `defineModule` finds in what a module's functions return. Only it knows all aggregates.
//
// A check is a union of messages, or `never`. A name that TypeScript knows only as `string` is not checked. Some checks
// repeat those of `defineAggregate`, whose errors are long, and which misses them where no command or no event has a schema.

import type { Aggregate, TypesOf } from "./aggregate.js";
import type { BodyOf, ImportedAggregates, OfKind, SubjectOf } from "./contracts.js";
import type { OptionOf } from "./readers.js";
import type { Input, Json } from "./schema.js";
import type { Transaction } from "./senders.js";

/** Infers `T` from an argument and demands nothing of it, so that unknown keys remain errors. */
export type Capture<T> = [T] extends [never] ? T : unknown;

// Reading a definition. Each of these gives `never` for `any`, and for what is absent.

type Typed<T> = 0 extends 1 & T ? never : T;
type Get<T, Key> = T extends unknown ? (Key extends keyof T ? Typed<Exclude<T[Key], undefined>> : never) : never;
type Result<Owner, Hook, Found = Get<Owner, Hook>> = Found extends (...parameters: any) => infer Value ? Typed<Value> : never;
type Items<List> = List extends readonly (infer Item)[] ? Typed<Item> : never;
type Literal<Name> = Name extends string ? ({} extends Record<Name, 0> ? never : Name) : never;
type Names<T> = T extends unknown ? Literal<keyof T> : never;
type WrittenOf<Defined> = Defined extends Aggregate<any, infer Written> ? Written : Defined extends Transaction<any, infer Written> ? Written : never;

type Or<First, Second> = [First] extends [never] ? Second : First;
/** The object under `Key`, or `{}` if it is omitted. */
type Part<T, Key> = Key extends keyof T ? Or<Exclude<T[Key], undefined>, {}> : {};

// Comparing fields.

type Primitive = string | number | boolean | null | undefined;
type Declared<Wanted, Key> = Wanted extends unknown ? (Key extends keyof Wanted ? Wanted[Key] : never) : never;

/** The paths of the fields that `Wanted` does not declare. The depth is limited, because types may be recursive. */
type Undeclared<Given, Wanted, Path extends string = "", Depth extends 0[] = []> = Depth["length"] extends 4
  ? never
  : unknown extends Given | Wanted
    ? never
    : Given extends Primitive
      ? never
      : Given extends readonly unknown[]
        ? Undeclared<Given[number], Items<Wanted>, Path, [...Depth, 0]>
        : UndeclaredKeys<Given, Exclude<Wanted, Primitive | readonly unknown[]>, Path, [...Depth, 0]>;

// In a union of object literals, TypeScript gives each the others' keys, as `undefined`. The type `{}` allows any field.
type UndeclaredKeys<Given, Wanted, Path extends string, Depth extends 0[], Key = Names<Given>> = Key extends keyof Given & string
  ? [Exclude<Given[Key], undefined>] extends [never]
    ? never
    : [Declared<Wanted, Key>] extends [never]
      ? [Wanted extends unknown ? keyof Wanted : never] extends [never] ? never : `${Path}${Key}`
      : Undeclared<Given[Key], Declared<Wanted, Key>, `${Path}${Key}.`, Depth>
  : never;

/** Like `Frozen`, but tuples become arrays, as which TypeScript infers them while it does not know the receiver. */
type Accepted<T> = T extends Primitive
  ? T
  : Json extends T
    ? T
    : T extends readonly (infer Item)[]
      ? readonly Accepted<Item>[]
      : { readonly [Key in keyof T]: Accepted<T[Key]> };

type Expected<T> = string extends T ? "a string" : number extends T ? "a number" : boolean extends T ? "a boolean" : "another value";

type Unfit<Given, Wanted, Key = keyof Wanted> = Key extends keyof Wanted & string
  ? (Key extends keyof Given ? Given[Key] : undefined) extends Accepted<Wanted[Key]>
    ? never
    : `needs ${[Get<Given, Key>] extends [never] ? "the field" : `${Expected<Wanted[Key]>} in`} '${Key}'`
  : never;

/** A misspelt field is also a missing one, and is named only once. Data of a plain JSON Schema has no known fields. */
type Compare<Subject extends string, Given, Wanted> = Given extends unknown
  ? string extends keyof Given
    ? never
    : `${Subject} ${Or<
        `has no field '${Undeclared<Given, Wanted> & string}'`,
        Given extends Accepted<Wanted> ? never : Or<Unfit<Given, Wanted>, "needs other fields">
      > & string}`
  : never;

// Checking one returned value.

type BodiesOf<All> = { [It in All as SubjectOf<It>]: BodyOf<It> };
type CommandsOf<Aggregates> = { [Type in keyof Aggregates]: TypesOf<Aggregates[Type]>["commands"] };

/** What a module can use. The first four map names to bodies, and the others are unions of names. */
interface Targets<Written, Aggregates, Transactions, Calls, Imports, Claim> {
  types: CommandsOf<Aggregates>;
  imported: CommandsOf<ImportedAggregates<Imports>>;
  transactions: { [Name in keyof Transactions]: Transactions[Name] extends Transaction<infer T> ? T["body"] : any } & BodiesOf<OfKind<Imports, "transaction">>;
  calls: { [Name in keyof Part<Written, "calls">]: Input<OptionOf<Calls, Name>> } & BodiesOf<OfKind<Imports, "call">>;
  participants: keyof Aggregates | keyof ImportedAggregates<Imports>;
  states: keyof Aggregates | SubjectOf<OfKind<Imports, "state">>;
  erasable: keyof Aggregates | SubjectOf<OfKind<Imports, "erase">>;
  views: keyof Part<Written, "views"> | SubjectOf<OfKind<Imports, "view">>;
  claims: Claim | SubjectOf<OfKind<Imports, "claim">>;
}

type NotImported<Path> = `if another module exports it, add its ${Path & string} to imports`;
type UnknownType<Type, Known, Rest extends string = "", Name = Exclude<Literal<Type>, Known>> = Name extends string
  ? `the module has no type '${Name}'; ${NotImported<`aggregates.${Name}${Rest}`>}`
  : never;

/** Phalanx fills the field that a reply names in `field`. */
type WithoutField<Body, Field> = [Field] extends [never] ? Body : Body extends unknown ? Omit<Body, Field & string> & Partial<Body> : never;

/** An `AnyAggregate` has no known commands, and so takes any. */
type InCommand<Message, Type extends string, Bodies> = Message extends { command: infer Name }
  ? Name extends Literal<Name>
    ? Name extends keyof Bodies
      ? Compare<`the command ${Type}.${Name}`, Part<Message, "body">, WithoutField<Bodies[Name], Get<Message, "field">>>
      : [keyof Bodies] extends [never] ? never : `${Type} has no command '${Name}'`
    : never
  : never;

type InSend<Effect, Types, Imported, Type = Literal<Get<Effect, "send">>, Name = Literal<Get<Effect, "command">>> = Type extends keyof Types & string
  ? InCommand<Effect, Type, Types[Type]>
  : Type extends keyof Imported & string
    ? Name extends keyof Imported[Type]
      ? InCommand<Effect, Type, Imported[Type]>
      : `the command ${Type}.${Name & string} is not imported; ${NotImported<`aggregates.${Type}.commands.${Name & string}`>}`
    : UnknownType<Type, never, `.commands.${Or<Name, "NAME"> & string}`>;

type InNamed<Effect, Kind extends string, Bodies, Name = Literal<Get<Effect, Kind>>> = Name extends keyof Bodies & string
  ? Compare<`the ${Kind} ${Name}`, Part<Effect, "body">, Bodies[Name]>
  : `the module has no ${Kind} '${Name & string}'; ${NotImported<`${Kind}s.${Name & string}`>}`;

type InClaim<Effect, Known, Name = Literal<Get<Effect, "claim" | "release">>> = Name extends Known | `${Known & string}${":" | "/" | "."}${string}`
  ? never
  : `the claim '${Name & string}' is not declared; add it to claims, or import it`;

type EffectKey =
  | "timer" | "cancel" | "send" | "claim" | "release" | "erase" | "eraseAt" | "call" | "transaction"
  | "at" | "cron" | "zone" | "id" | "command" | "body" | "value" | "done" | "rejected" | "retryable" | "metadata";

/** Also for what an inbox or a transaction sends. `Own` is the type that gets timers and replies. */
type InEffect<Effect, To, Own extends string = never> = Effect extends unknown
  ?
      | `the key '${Exclude<Names<Effect>, EffectKey>}' is unknown`
      | InSend<Effect, Get<To, "types">, Get<To, "imported">>
      | InNamed<Effect, "transaction", Get<To, "transactions">>
      | InNamed<Effect, "call", Get<To, "calls">>
      | UnknownType<Get<Effect, "erase">, Get<To, "erasable">, ".erase">
      | InClaim<Effect, Get<To, "claims">>
      | InCommand<Effect extends { timer: string } ? Effect : Get<Effect, "done" | "rejected">, Own, Get<Get<To, "types">, Own>>
  : never;

/** The names of the timers that `Returned` may set; `string` if they are unknown. */
type Timers<Returned> = unknown extends Returned
  ? string
  : Returned extends readonly (infer Effect)[] ? (unknown extends Effect ? string : Get<Effect, "timer">) : never;
type TimersOf<Events, Hook = Get<Events[keyof Events], "effects">> = Hook extends (...parameters: any) => infer Returned ? Timers<Returned> : never;

type InCancel<Effect, Events, Name = Exclude<Literal<Get<Effect, "cancel">>, TimersOf<Events>>> = Name extends string
  ? `no event sets the timer '${Name}'. If an earlier version did, write: '${Name}' as string`
  : never;

/** A reply must say whether clients may send it too. */
type InReply<Effect, Commands, Name = Literal<Get<Get<Effect, "done" | "rejected">, "command">>> = Name extends keyof Commands & string
  ? "internal" extends keyof Commands[Name]
    ? never
    : `the reply '${Name}' needs internal: true, or internal: false if clients may send it too`
  : never;

/** An inbox must say which rejections only mean "too early". */
type InMapped<Sent, Aggregates> = Sent extends { retryable: unknown }
  ? never
  : `${
      | `the transaction ${Get<Sent, "transaction"> & string}`
      | Rejectable<Literal<Get<Sent, "send">>, Get<Sent, "command">, Aggregates>
    } needs retryable: the rejections that only mean 'too early', or [] if all are final`;

type Rejectable<Type, Command, Aggregates> = Type extends keyof Aggregates & string
  ? [Names<TypesOf<Aggregates[Type]>["rejections"]>] extends [never] ? never : `the command ${Type}.${Command & string}`
  : never;

type SchemaOf<Event> = Event extends { schema: infer Schema } ? Schema : unknown;

type InEvent<Event, Events> = Event extends { type: infer Name }
  ? Name extends Literal<Name>
    ? Name extends keyof Events
      ? Compare<`the event ${Name}`, Part<Event, "data">, Input<SchemaOf<Events[Name]>>>
      : `the event '${Name}' is not declared`
    : never
  : never;

type InOutcome<Outcome, Events, Rejections> =
  | InEvent<Items<Outcome>, Events>
  | `the rejection '${Exclude<Literal<Get<Outcome, "rejection">>, keyof Rejections>}' is not declared`;

// Walking a module.

type At<Place extends string, Messages> = `${Place}: ${Messages & string}`;
/** The union of a map's values. */
type Each<Checks> = Checks[keyof Checks];

type InAggregate<Type extends string, Written, T, To, Commands = Part<Written, "commands">, Events = Part<Written, "events">> =
  | Each<{
      [Name in Names<Commands>]: At<`${Type}.${Name}.decide`, InOutcome<Result<Get<Commands, Name>, "decide">, Events, Get<T, "rejections">>>;
    }>
  | Each<{
      [Name in Names<Events>]:
        | At<`${Type}.${Name}.evolve`, Compare<"the state", Result<Get<Events, Name>, "evolve">, Declared<T, "state">>>
        | At<`${Type}.${Name}.effects`, InEffect<Items<Result<Get<Events, Name>, "effects">>, To, Type>>
        | At<`${Type}.${Name}.effects`, InReply<Items<Result<Get<Events, Name>, "effects">>, Commands>>
        | At<`${Type}.${Name}.effects`, InCancel<Items<Result<Get<Events, Name>, "effects">>, Events>>;
    }>
  | At<`${Type}.erase`, InEffect<Items<Result<Written, "erase">>, To, Type> | InReply<Items<Result<Written, "erase">>, Commands>>;

/** The columns of a `from` view without `row` must be fields of the state. `WrittenView` checks those of a list. */
type InColumns<View, Aggregates, Type = Get<View, "from">, Columns = Exclude<Get<View, "columns">, readonly unknown[]>> = Type extends keyof Aggregates & string
  ? [Get<View, "row">] extends [never]
    ? `the state of ${Type} has no field '${Undeclared<
        Record<Exclude<Names<Columns>, Or<Get<View, "key">, "id">>, 0>,
        TypesOf<Aggregates[Type]>["state"]
      > & string}'`
    : never
  : never;

/** What a view or a publication uses besides events. */
type InReader<Reader, To, Links = Part<Reader, "links">, View = Exclude<Literal<Get<Each<Links>, "view">>, Get<To, "views">>> =
  | (Get<Reader, "from"> | (true extends Get<Reader, "withState"> ? Names<Get<Reader, "on">> : never) extends infer Type
      ? `the state of ${Exclude<Literal<Type>, Get<To, "states">>} is not imported`
      : never)
  | `the module has no view '${View & string}'; ${NotImported<`views.${View & string}`>}`;

type InPublication<Place extends string, Events, On> = Each<{
  [Type in Names<On>]: Each<{
    [Name in Names<Get<On, Type>>]: At<`${Place}.on.${Type}.${Name}`, InEvent<Result<Get<On, Type>, Name>, { [Key in keyof Events]: { schema: Events[Key] } }>>;
  }>;
}>;

type InModule<Written, Aggregates, Reached, Transactions, To, Inboxes = Part<Written, "inboxes">, Views = Part<Written, "views">, Public = Part<Written, "publications">> =
  | Each<{ [Type in Names<Aggregates>]: InAggregate<Type, WrittenOf<Get<Aggregates, Type>>, TypesOf<Get<Aggregates, Type>>, To> }>
  | Each<{ [Name in Names<Transactions>]: At<`transactions.${Name}.decide`, InEffect<Items<Result<WrittenOf<Get<Transactions, Name>>, "decide">>, To>> }>
  | Each<{
      [Name in Names<Transactions>]: At<
        `transactions.${Name}.participants`,
        UnknownType<Get<Items<Result<WrittenOf<Get<Transactions, Name>>, "participants">>, "type">, Get<To, "participants">>
      >;
    }>
  | Each<{ [Name in Names<Views>]: At<`views.${Name}`, InReader<Get<Views, Name>, To>> }>
  | Each<{ [Name in Names<Public>]: At<`publications.${Name}`, InReader<Get<Public, Name>, To>> }>
  | Each<{ [Name in Names<Inboxes>]: At<`inboxes.${Name}.map`, InEffect<Items<Result<Get<Inboxes, Name>, "map">>, To>> }>
  | Each<{ [Name in Names<Inboxes>]: At<`inboxes.${Name}.map`, InMapped<Items<Result<Get<Inboxes, Name>, "map">>, Reached>> }>
  | Each<{ [Name in Names<Views>]: At<`views.${Name}.columns`, InColumns<Get<Views, Name>, Aggregates>> }>
  | Each<{ [Name in Names<Public>]: InPublication<`publications.${Name}`, Get<Get<Public, Name>, "events">, Part<Get<Public, Name>, "on">> }>;

/**
 * `Written` is the type of the module's whole definition. It is `unknown` in TypeScript's first pass, which skips functions.
 * The template makes new texts, so that an error prints the messages, and not an alias.
 */
export type Mistakes<Written, Aggregates, Transactions, Calls, Imports, Claim> = unknown extends Written
  ? never
  : `${InModule<Written, Aggregates, Aggregates & ImportedAggregates<Imports>, Transactions, Targets<Written, Aggregates, Transactions, Calls, Imports, Claim>> & string}.`;
