// The checks of a command's body, events and effects. `parity/strictness.ts` compares them with those of nodes.

import assert from "node:assert/strict";
import { test } from "node:test";

import { world } from "phalanx-sdk/testing";
import { z } from "zod";

import { definition, kit, set } from "./one-type.js";

const APIS = [1, 2, 3];
const name = z.string().default("");
const cents = z.object({ price: z.number().transform((euros) => euros * 100).pipe(z.int()) });

test("a body may have the fields that its schema declares or keeps, and no others", () => {
  for (const api of APIS) set({ api, body: z.object({ currency: z.string().default("EUR") }) }, { curency: "JPY" }).thenInvalid("/curency");
  set({ body: z.looseObject({ name }) }, { other: 1 }).thenState({ name: "", other: 1 });
  const renaming = z.object({ old: z.object({ a: z.int() }) }).transform((it) => ({ n: it.old.a }));
  set({ body: renaming }, { old: { a: 1 } }).thenState({ n: 1 });
  set({ body: renaming }, { old: { a: 1, b: 2 } }).thenInvalid("/old/b");
  set({ body: { all: z.array(z.int()).transform((it) => it.slice(1)) } }, { all: [1, 2] }).thenState({ all: [2] });
  set({ body: { it: z.object({ n: z.coerce.number() }).nullable() } }, { it: { n: "1", "a/b": 2 } }).thenInvalid("/it/a~1b");
  set({ body: z.union([z.object({ a: z.int() }), z.object({ a: z.int(), b: z.int() })]) }, { a: 1, b: 2 }).thenInvalid("/b");
});

test("a plain schema refuses the fields that it does not list", () => {
  const body = { properties: { free: { type: "object" }, inner: { properties: { a: {} } } } };
  const sent = { free: { x: 1 }, inner: { a: 1, b: 2 } };
  set({ body }, sent).thenInvalid("/inner/b");
  set({ body }, { free: { x: 1 } }).thenState({ free: { x: 1 } });
  set({ body: { ...body, additionalProperties: true } }, { salary: 1 }).thenState({ salary: 1 });
  set({ body: { type: "object" } }, sent).thenState(sent);
  set({ api: 2, body }, sent).thenState(sent);
});

test("the error of a refinement is shown", () => {
  const body = { text: z.string().refine((it) => JSON.parse(it)) };
  assert.throws(() => set({ body }, { text: "{" }), /SyntaxError: .*JSON.*\(in `schema` of t.Set\)/);
});

test("decide gets its own copy of a default, and of what a transform shares", () => {
  const shared = { lines: [] };
  const body = z.object({ a: z.any().default({ lines: [] }), b: z.string().transform(() => shared) });
  const decide = (_: any, { a, b }: any) => [{ type: "Set", data: { a: a.lines.push(1), b: b.lines.push(1) } }];
  for (const api of [...APIS, ...APIS]) set({ api, body, decide }, { b: "" }).thenState({ a: 1, b: 1 });
});

test("an event's schema may not drop a field, but a replay does not check", () => {
  for (const api of APIS) assert.throws(() => set({ api, data: z.object({ name }) }, { note: "x" }), /the event `Set` of t drops \/note/);
  set({ data: { name }, decide: () => [{ type: "Set", data: { note: undefined } }] }, {}).thenState({ name: "" });
  const events = { Set: { schema: { name }, evolve: (_: any, it: any) => it }, Old: { replace: () => [{ type: "Set", data: { note: "x" } }] } };
  kit({ events }).aggregate("t").given({ type: "Old" }).thenState({ name: "" });
});

test("a schema that converts twice fails the command, but no replay", () => {
  for (const api of APIS) {
    assert.throws(() => set({ api, body: cents, data: cents }, { price: 1.5 }), /event `Set` of t changes \/price at every pass/);
    set({ api, body: cents, data: z.object({ price: z.int() }) }, { price: 1.5 }).thenState({ price: 150 });
  }
  set({ data: { name: z.string().trim(), n: z.int().default(1) } }, { name: " a " }).thenState({ name: "a", n: 1 });
  const events = { Set: { schema: cents, evolve: (_: any, it: any) => it }, Old: { replace: () => [{ type: "Set", data: { price: 1 } }] } };
  kit({ events }).aggregate("t").given({ type: "Old" }).thenState({ price: 100 });
});

test("an older module may convert in the event's schema alone", () => {
  set({ api: 2, body: z.object({ price: z.number(), name }), data: cents.extend({ name }) }, { price: 1.5 }).thenState({ price: 150, name: "" });
});

test("the Standard Schemas in an older module's plain schema check new values, and change none", () => {
  const fields = { amount: z.int(), name };
  for (const api of [1, 2]) {
    set({ api, body: fields }, { amount: "lots" }).thenInvalid("/amount");
    set({ api, body: { line: { amount: z.int() } } }, { line: { amount: "lots" } }).thenInvalid("/line/amount");
    assert.throws(() => set({ api, data: fields }, { amount: "lots" }), /the event `Set` violates its schema at \/amount/);
    set({ api, body: fields, data: fields }, { amount: 1, other: 2 }).thenState({ amount: 1, other: 2 });
    kit({ api, data: fields }).aggregate("t").given({ type: "Set", data: { amount: "lots" } }).thenState({ amount: "lots" });
  }
});

test("a time in seconds fails the command, also while the kit's clock is in 1970", () => {
  const real = Date.parse("2030-01-01T00:00:00Z");
  for (const api of APIS) {
    const timer = (at: (now: number) => number, now: number) =>
      set({ api, effects: (_state: any, _data: any, context: any) => [{ timer: "due", at: at(context.now), command: "Set" }] }, {}, { now });
    for (const now of [0, 5000, real]) {
      assert.throws(() => timer((it) => Math.floor((it + 60_000) / 1000), now), /the timer `due` of t is set to a time in 1970.*milliseconds/);
      for (const at of [() => 0, (it: number) => it, (it: number) => it + 60]) assert.equal(timer(at, now).effects.length, 1);
    }
    assert.throws(() => timer(() => 60_000, real), /in 1970.*in `effects` of t.Set/);
    assert.throws(() => set({ api, effects: () => [{ eraseAt: real / 1000 }] }, {}, { now: real }), /`eraseAt` of t is set/);
    assert.equal(timer(() => 60_000, 0).effects.length, 1);
  }
});

test("effects need a return, a reply needs internal, and a body only declared fields, except in an older module", () => {
  const cases: [unknown, RegExp][] = [
    [undefined, /must return an array of effects, but returned undefined/],
    [[{ claim: "names", value: "ada", rejected: { command: "Set" } }], /`Set` reports the outcome of an effect.*internal: true/],
    [[{ timer: "due", at: 1000, command: "Set", body: { nmae: "" } }], /the body for `Set` has \/nmae/],
  ];
  for (const [returned, message] of cases) {
    const parts = { body: z.object({ name }), effects: () => returned };
    assert.throws(() => set(parts, {}), message);
    if (returned) assert.throws(() => kit({ body: parts.body, erase: parts.effects }).aggregate("t").whenErased(), message);
    (world(definition({ ...parts, api: 2 })) as any).send("t", "a", "Set").thenAccepted();
  }
});

test("a body for another module fails when it is made, and an older module's is trimmed", () => {
  const body = { nmae: "Ada" };
  const call = { endpoint: "bank", schema: { name }, request: () => ({}), response: () => ({ output: null }) };
  const transaction = { schema: { name }, participants: () => [{ type: "t", id: "a" }], decide: () => [] };
  const receiver = { ...definition({ body: { name } }), calls: { charge: call }, transactions: { Book: transaction }, exports: "all" };
  const forms = [{ schema: { type: "object", properties: { name: { type: "string" } }, additionalProperties: false } }];
  const parts = [{ kind: "command", subject: "t", member: "Set" }, { kind: "transaction", subject: "Book" }, { kind: "call", subject: "charge" }];
  const imports = parts.map((it) => ({ module: "receiver", ...it, forms }));
  const worldOf = (api: number, sent: object): any => {
    const sender = definition({ effects: () => [sent] }).aggregates.t;
    const inboxes = { shop: { id: () => 1, map: () => [{ ...sent, retryable: [] }] } };
    return world({ api, aggregates: { sender }, inboxes, ...(api === 3 && { imports }) }, receiver).endpoint("bank", () => ({}));
  };
  const [send, transact] = [{ send: "t", id: "a", command: "Set", body }, { transaction: "Book", body }];
  for (const sent of [send, transact, { call: "charge", body }]) {
    assert.throws(() => worldOf(3, sent).send("sender", "a", "Set"), /the body for the import .* but has nmae/);
    worldOf(2, sent).send("sender", "a", "Set").thenAccepted();
  }
  for (const sent of [send, transact]) {
    assert.throws(() => worldOf(3, sent).receive("shop", {}), /but has nmae/);
    worldOf(2, sent).receive("shop", {}).thenAccepted();
  }
});
