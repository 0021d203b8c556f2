// The test kit. A `then...` method throws an `AssertionError` if its assertion fails, so any test runner will do.

import type { AggregateTypes, Caller, Context, Effect, TypesOf } from "./aggregate.js";
import type { Module } from "./index.js";
import type { Meta, NewRow, Row, Sources, TablesOf } from "./readers.js";
import type { Frozen, OneEvent, Outputs } from "./schema.js";

export { world } from "./world.js";
export type { Answer, EndpointRequest, EndpointResponse, World } from "./world.js";

/** A stored event, upcast if its `version` is older. */
export type Stored<Data> = (OneEvent<Data> & { version?: never }) | { type: keyof Data; version: number; data?: object };

/** One aggregate after some events. This object is immutable, so tests can share it. */
export interface Given<T extends AggregateTypes> {
  readonly state: Frozen<T["state"]>;
  /** Adds stored events. */
  given(...events: Stored<T["events"]>[]): Given<T>;
  /** Decides a command. Internal commands are allowed too. */
  when<Name extends keyof T["commands"]>(
    command: Name,
    ...rest: {} extends T["commands"][Name]
      ? [body?: Frozen<T["commands"][Name]>, context?: Circumstances]
      : [body: Frozen<T["commands"][Name]>, context?: Circumstances]
  ): Outcome<T>;
  whenErased(context?: Circumstances): Erasure<T>;
  thenState(state: Frozen<T["state"]>): this;
  /** The state as this caller reads it. */
  presented(caller?: Identity): unknown;
  thenPresented(expected: unknown, caller?: Identity): this;
}

/** The caller that the aggregate's `present` function sees. By default the caller is anonymous. */
export type Identity = Partial<Omit<Caller, "id">>;

/** The context in which a test runs a command. `now` defaults to 0, and `principal` and `occurredAt` to `null`. */
export type Circumstances = Partial<Pick<Context, "now" | "principal" | "occurredAt" | "metadata">> & FixedRandom;

/** Fixed results for `context.uuid()` and `context.randomHex()`. Omitted ones stay random. */
export interface FixedRandom {
  uuid?: string | (() => string);
  randomHex?: string | ((bytes: number) => string);
}

/** The aggregate after a command. If the command was refused, call `thenRejected` or `thenInvalid` before continuing. */
export interface Outcome<T extends AggregateTypes> extends Given<T> {
  readonly events: readonly OneEvent<T["events"]>[];
  readonly effects: readonly Effect<T["commands"]>[];
  /** Asserts that the command is accepted with exactly these events. */
  thenEvents(...events: OneEvent<T["events"]>[]): this;
  /** Asserts that the command is accepted with exactly these effects. */
  thenEffects(...effects: Effect<T["commands"]>[]): this;
  /** Asserts that the command is rejected with this code, and with these `fields` if they are given. */
  thenRejected<Code extends keyof T["rejections"]>(code: Code, fields?: Frozen<T["rejections"][Code]>): this;
  /** Asserts that the command's body violates its schema, at this JSON pointer if one is given. */
  thenInvalid(pointer?: string): this;
}

export interface Erasure<T extends AggregateTypes> {
  thenEffects(...effects: Effect<T["commands"]>[]): void;
  /** Asserts that the erasure is refused. `reason` is compared with the rejection's `detail`, or else its code. */
  thenRefused(reason?: string): void;
}

/** A view or a publication after some events. This object is immutable, so tests can share it. */
export interface Reader<From> {
  /**
   * Adds stored events of one aggregate. The test cannot compute the state of an imported aggregate
   * type, so pass it as `meta.state` if the view or publication reads it through `withState` or `from`.
   */
  given<Type extends keyof From>(type: Type, id: string, events: readonly Stored<From[Type]>[], meta?: Recorded): this;
  givenErased(type: keyof From, id: string, meta?: Recorded): this;
}

/** The metadata of a test's stored events. `time` defaults to 0, and `principal` and `occurredAt` to `null`. */
export type Recorded = Partial<Pick<Meta, "time" | "principal" | "occurredAt" | "metadata">> & { state?: unknown };

export interface ViewTest<From, Cs, Tables = {}> extends Reader<From> {
  /** The view's rows, sorted by key and including hidden columns. */
  readonly rows: readonly Row<Cs>[];
  /** The rows of a private table, in the order of their keys. */
  table<Name extends keyof Tables>(name: Name): readonly Row<Tables[Name]>[];
  /** Asserts that the view has exactly these rows, in any order. */
  thenRows(...rows: NewRow<Cs>[]): this;
}

export interface PublicationTest<From, Data> extends Reader<From> {
  readonly events: readonly OneEvent<Data>[];
  /** Asserts that exactly these events have been published, in this order. */
  thenPublished(...events: OneEvent<Data>[]): this;
}

export interface TestKit<Aggregates, Views, Publications, Tables = {}, Foreign = {}> {
  /** An aggregate without events. Its id is `TYPE-1` by default. */
  aggregate<Type extends keyof Aggregates>(type: Type, id?: string): Given<TypesOf<Aggregates[Type]>>;
  view<Name extends keyof Views>(name: Name): ViewTest<Sources<Aggregates & Foreign>, Views[Name], TablesOf<Tables, Name>>;
  publication<Name extends keyof Publications>(name: Name): PublicationTest<Sources<Aggregates & Foreign>, Outputs<Publications[Name]>>;
}

/**
 * Runs a module on the same runtime as a node. Throws if its definition is invalid.
 * @param module The module's default export.
 */
export function testkit<Aggregates, Views, Publications, Tables = {}, Foreign = {}>(
  module: Module<Aggregates, Views, Publications, Tables, {}, never, {}, Foreign>,
): TestKit<Aggregates, Views, Publications, Tables, Foreign>;
