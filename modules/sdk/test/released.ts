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

// The declarations are not generated, so they do not prove that the code has these values.
export { defineAggregate as defineAggregateCode, defineModule as defineModuleCode } from "../src/index.js";
export { testkit as testkitCode } from "../src/testing.js";
