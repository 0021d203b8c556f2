// The exports of each release; only add. The type checker fails when one is gone.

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

// The declarations are not generated, so they do not prove that the code has these values.
export { defineAggregate as defineAggregateCode, defineModule as defineModuleCode } from "../src/index.js";
export { defineCall as defineCallCode, defineTransaction as defineTransactionCode } from "../src/index.js";
export { testkit as testkitCode, world as worldCode } from "../src/testing.js";

// Uses of 0.3.0 that a wider type would break.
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
