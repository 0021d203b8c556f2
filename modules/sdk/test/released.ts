// The exports of each release; never remove an entry. A missing export fails the type check.

// 0.3.0
export { defineAggregate, defineModule } from "phalanx-sdk";
export { testkit } from "phalanx-sdk/testing";
export type {
  Aggregate, Column, CommandOf, Context, Effect, EventOf, EventsOf, ForeignEvents, Frozen, Json, JsonSchema, Meta,
  Module, Row, Rows, Send, StandardSchema, StateOf,
} from "phalanx-sdk";
export type {
  Circumstances, Erasure, Given, Outcome, PublicationTest, Reader, Recorded, Stored, TestKit, ViewTest,
} from "phalanx-sdk/testing";

// 0.4.0
export { defineCall, defineTransaction } from "phalanx-sdk";
export { world } from "phalanx-sdk/testing";
export type {
  AnyEffect, Call, CallRequest, CallResponse, CallResult, CloudEvent, Transaction, TransactionContext,
} from "phalanx-sdk";
export type { Answer, EndpointRequest, EndpointResponse, World } from "phalanx-sdk/testing";

// 0.5.0
export type { Caller, DeclaredEffect, ManyRows, Random, Transact } from "phalanx-sdk";
export type { FixedRandom, Identity } from "phalanx-sdk/testing";

// The type declarations are not generated, so check the JavaScript exports too.
export { defineAggregate as defineAggregateCode, defineModule as defineModuleCode } from "../src/index.js";
export { defineCall as defineCallCode, defineTransaction as defineTransactionCode } from "../src/index.js";
export { testkit as testkitCode, world as worldCode } from "../src/testing.js";

// Code written for 0.3.0 that would break if a type were widened.
import type { Effect, Module, Rows } from "phalanx-sdk";
import { testkit, type TestKit } from "phalanx-sdk/testing";
import shop from "./shop.js";

const dueOf = (effect: Effect): number => (effect.timer === undefined ? 0 : effect.at);
const kitOf = <A, V, P>(module: Module<A, V, P>): TestKit<A, V, P> => testkit<A, V, P>(module);
export const dues: number[] = kitOf(shop).aggregate("cart").when("Order").effects.map((it) => (it.timer === undefined ? 0 : it.at));
export const due = dueOf({ cancel: "order" });
const rows: Rows<{ id: "text"; item: "text" }> = { get: () => null, put() {}, delete() {} };
shop.views?.lines.on?.cart?.Added?.({ item: "a" }, { id: "c", sequence: 1, time: 0, principal: null, occurredAt: null }, rows);
const added = shop.views?.lines.on?.cart?.Added;
export const parameter: Parameters<NonNullable<typeof added>>[2] = rows;

// Generic wrappers that compile with the types of 0.4.0.
import { defineAggregate, defineModule, defineTransaction } from "phalanx-sdk";
import type { Aggregate, Column, Transaction } from "phalanx-sdk";
import { world } from "phalanx-sdk/testing";

type Aggregates = Record<string, Aggregate<{ state: unknown; commands: object; events: object; rejections: object }>>;
type Views = Record<string, Record<string, Column>>;
type Transactions = Record<string, Transaction<{ body: unknown; rejections: object }>>;

export const ofViews = <V extends Views>(module: Module<{}, V, {}>) => defineModule(module);
export const ofAggregates = <A extends Aggregates>(module: Module<A, {}, {}>) => defineModule(module);
export const ofTransactions = <T extends Transactions>(module: Module<{}, {}, {}, {}, {}, never, T>) => defineModule(module);
export const ofAll = <A extends Aggregates, V extends Views, P, Tables, C, I extends string, T extends Transactions>(
  module: Module<A, V, P, Tables, C, I, T>,
): typeof module => defineModule(module);
export const explicit = <A extends Aggregates, V extends Views, P, Tables>(module: Module<A, V, P, Tables>) => defineModule<A, V, P, Tables>(module);
export const spread = <A extends Aggregates, V extends Views, P>(module: Module<A, V, P>) => defineModule<A, V, P>({ ...module, api: 2 });
export const ofPart = <V extends Views>(views: Module<{}, V, {}>["views"]) => defineModule<{}, V>({ api: 2, views });
export const alias: <A extends Aggregates, V extends Views, P>(module: Module<A, V, P>) => Module<A, V, P> = defineModule;
export const tested = <A extends Aggregates, V extends Views, P>(module: Module<A, V, P>) => testkit(defineModule(module));
export const started = <A extends Aggregates, V extends Views, P>(module: Module<A, V, P>) => world(defineModule(module));
export const again: typeof shop = defineModule(shop);
export const ofParameter = <V extends Views>(module: Parameters<typeof defineModule<{}, V>>[0]) => defineModule(module);
export const asModule = <V extends Views>(module: Parameters<typeof defineModule<{}, V>>[0]): Module<{}, V, {}> => module;

export const aggregate = <I, S, C, E, R, CN extends string, EN extends string>(
  definition: Parameters<typeof defineAggregate<I, S, C, E, R, CN, EN>>[0],
) => defineAggregate(definition);
export const transaction = <A extends Aggregates, S, R>(all: A, definition: Parameters<typeof defineTransaction<A, [], S, R>>[1]) =>
  defineTransaction<A, [], S, R>(all, definition);

// Generic functions that write `api` themselves, and compile with the types of 0.5.0.
export const literal = <A extends Aggregates, T extends Transactions>(aggregates: A, transactions: T) => defineModule({ api: 2, aggregates, transactions });
export const single = <A extends Aggregates[string]>(one: A) => defineModule({ api: 1, aggregates: { one } });
export const counter = <I>(initial: I) => defineModule({ api: 2, aggregates: { one: defineAggregate({ initial }) } });
