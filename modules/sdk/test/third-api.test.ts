// The shorter forms and the stricter rules of `api: 3`, and the warnings for older modules.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";

import { toStandardJsonSchema } from "@valibot/to-json-schema";
import { defineAggregate, defineModule, defineTransaction } from "phalanx-sdk";
import { testkit, world } from "phalanx-sdk/testing";
import * as v from "valibot";
import { z } from "zod";

import { load, warningsOf } from "../runtime/load.js";
import { Runner } from "../runtime/runner.js";
import { uniqueValues } from "../runtime/unique.js";
import todos from "./todo.js";

/** A module whose type `t` stores the body of `Set` as its state. */
function definition({ api = 3, body = {}, data = {}, view, ...rest }: any = {}): any {
  const commands = { Set: { schema: body, decide: (_: any, it: any) => [{ type: "Set", data: it }] } };
  const events = { Set: { schema: data, evolve: (_: any, it: any) => it } };
  return { api, aggregates: { t: { commands, events, ...rest } }, ...(view && { views: { rows: { from: "t", ...view } } }) };
}

const kit = (parts: object): any => testkit(definition(parts));
const set = (parts: object, body: object) => kit(parts).aggregate("t").when("Set", body);
const manifest = (parts: object) => load(definition(parts)).manifest;
const refuses = (parts: object, message: RegExp) => assert.throws(() => kit(parts), message);
const columns = (parts: object) => manifest(parts).views[0].columns.map((it: any) => `${it.name}: ${it.type}${it.isNullable ? "?" : ""}`);

const name = z.string().default("");

test("the to-do list runs", () => {
  const added = testkit(todos).aggregate("todo").when("Add", { title: "Milk" }).thenState({ title: "Milk", isDone: false });
  added.when("Finish").thenEvents({ type: "Finished" }).when("Finish").thenRejected("already-done");
  added.when("Add", { title: "" }).thenInvalid("/title");
  const view = testkit(todos).view("todos").given("todo", "a", [{ type: "Added", data: { title: "Milk" } }, { type: "Finished" }]);
  view.thenRows({ id: "a", title: "Milk", isDone: true });
  assert.match(JSON.stringify(load(todos).manifest), /^{"format":6,"api":3,/);
});

test("bare fields are validated, completed and described like an object's", () => {
  const body = { a: z.string(), b: z.int().optional(), c: z.boolean().default(true), d: z.object({ e: z.int() }).optional() };
  set({ body }, { a: "x", other: 1 }).thenState({ a: "x", c: true });
  set({ body }, {}).thenInvalid("/a");
  set({ body }, { a: "x", d: { e: "1" } }).thenInvalid("/d/e");
  assert.deepEqual(manifest({ body, data: body }), manifest({ body: z.object(body), data: z.object(body) }));
  set({ body: { a: toStandardJsonSchema(v.string()) } }, { a: 1 }).thenInvalid("/a");
  set({ body: {} }, { any: 1 }).thenState({ any: 1 });
});

test("the references of bare fields keep their targets", () => {
  const tree: any = z.object({ children: z.array(z.lazy(() => tree)) });
  const { schema } = manifest({ body: { left: tree, right: z.array(tree) } }).aggregates[0].commands[0];
  assert.deepEqual(schema.properties.left, { $ref: "#/$defs/left" });
  const plain = { api: 2, body: schema };
  const [good, bad] = [{ children: [{ children: [] }] }, { children: [{ children: [1] }] }];
  set(plain, { left: good, right: [good] }).thenState({ left: good, right: [good] });
  set(plain, { left: bad, right: [] }).thenInvalid("/left/children/0/children/0");
  set(plain, { left: good, right: [bad] }).thenInvalid("/right/0/children/0/children/0");
});

test("a state's schema gives the initial state", () => {
  const initial = (parts: object) => kit(parts).aggregate("t").state;
  assert.deepEqual(initial({ state: { name, note: z.string().optional() } }), { name: "" });
  assert.deepEqual(initial({ state: z.object({ name }) }), { name: "" });
  assert.deepEqual(initial({ state: { properties: { n: { default: 1 } } } }), { n: 1 });
  assert.deepEqual(initial({ state: { name }, initial: { name: "x" } }), { name: "x" });
  assert.deepEqual(initial({ api: 2, state: z.object({ name }) }), {});
  refuses({ state: { a: z.string(), b: z.int() } }, /no default for `a`.*\n.*no default for `b`/);
  refuses({ state: { required: ["n"] } }, /aggregates.t.state has no default for `n`/);
});

test("a list declares rejections without fields", () => {
  assert.deepEqual(manifest({ rejections: ["full"] }).aggregates[0].rejections, manifest({ api: 2, rejections: { full: undefined } }).aggregates[0].rejections);
  refuses({ rejections: [1] }, /a code in aggregates.t.rejections must be a string/);
});

test("a view of a state gets its key and columns", () => {
  const state = {
    name,
    count: z.int().default(0),
    ratio: z.number().nullable().default(null),
    kind: z.enum(["a", "b"]).optional(),
    tags: z.array(z.string()).default([]),
    place: z.object({}).default({}),
  };
  assert.deepEqual(columns({ state, view: {} }), ["id: text", "name: text", "count: integer", "ratio: float?", "kind: text?", "tags: json", "place: json"]);
  assert.deepEqual(columns({ state, view: { columns: ["count", "id"] } }), ["id: text", "count: integer"]);
  assert.deepEqual(columns({ state, view: { key: "code", columns: ["name"] } }), ["code: text", "name: text"]);
  assert.deepEqual(columns({ state, view: { columns: { tags: "list" } } }), ["id: text", "tags: list"]);
  refuses({ state, view: { columns: ["cuont"] } }, /`cuont`, which is not a field of t; did you mean `count`/);
  refuses({ state: { id: name, limit: name }, view: {} }, /field `id` of t.*reserved.*\n.*field `limit` of t.*reserved/);
  refuses({ state, present: () => ({}), presented: { name }, view: {} }, /must name its `columns`/);
  refuses({ initial: { name: "" }, view: {} }, /needs a `state` schema/);
  refuses({ view: { from: "other" } }, /`other`, which is not a type of this module/);
});

test("only columns may have capitals", () => {
  refuses({ state: { isDone: name, isdone: name }, view: {} }, /`isDone` and `isdone`, which differ only in case/);
  refuses({ api: 2, view: { key: "id", columns: { id: "text", isDone: "text" } } }, /invalid name `isDone`/);
  assert.throws(() => load({ api: 3, aggregates: { todoItem: {} } }), /such as `todo_item`/);
  assert.throws(() => load({ api: 3, views: { openTodos: {} } }), /such as `open_todos`/);
});

test("a plain schema has only known keywords, and no Standard Schema", () => {
  refuses({ body: { requried: ["a"] } }, /commands.Set.schema has the unknown keyword `requried`.*did you mean `required`/);
  refuses({ data: { properties: { a: { anyOf: [{ minlength: 1 }] } } } }, /properties.a.anyOf\[0\] has .* did you mean `minLength`/);
  refuses({ body: { type: "object", properties: { name } } }, /properties.name is a Standard Schema inside a plain JSON Schema/);
  refuses({ body: { name, address: { street: name } } }, /schema.name is a Standard Schema inside/);
  kit({ body: { "x-note": 1, properties: { requried: { const: { any: 1 } } } } });
});

test("undefined is no schema and no function", () => {
  refuses({ commands: { Set: { schema: undefined, decide: () => [] } } }, /commands.Set.schema is undefined/);
  refuses({ body: { name, other: undefined } }, /schema.other is undefined/);
  refuses({ body: { properties: { other: undefined } } }, /properties.other is undefined/);
  refuses({ rejections: { full: undefined } }, /rejections.full is undefined/);
  refuses({ events: { Set: { evolve: () => ({}), effects: undefined } } }, /Set.effects is undefined/);
  for (const key of ["state", "erase"]) refuses({ [key]: undefined }, new RegExp(`t.${key} is undefined`));
});

const cents = z.object({ price: z.number().transform((euros) => euros * 100).pipe(z.int()) });

test("a schema that converts twice fails the command, but no replay", () => {
  assert.throws(() => set({ body: cents, data: cents }, { price: 1.5 }), /event `Set` of t changes \/price at every pass/);
  set({ body: cents, data: { price: z.int() } }, { price: 1.5 }).thenState({ price: 150 });
  set({ data: { name: z.string().trim(), n: z.int().default(1) } }, { name: " a " }).thenState({ name: "a", n: 1 });
  const events = { Set: { schema: cents, evolve: (_: any, it: any) => it }, Old: { replace: () => [{ type: "Set", data: { price: 1 } }] } };
  kit({ events }).aggregate("t").given({ type: "Old" }).thenState({ price: 100 });
});

test("an older module that converts twice gets a warning", async () => {
  const warned = once(process, "warning");
  set({ api: 2, body: cents, data: cents }, { price: 1.5 }).thenState({ price: 15_000 });
  assert.match((await warned)[0].message, /changes \/price at every pass/);
});

test("a body loses the fields that its plain schema does not list", () => {
  const body = { properties: { name: { type: "string" }, free: { type: "object" }, inner: { properties: { a: {} } } } };
  const sent = { name: "Ada", salary: 1, free: { x: 1 }, inner: { a: 1, b: 2 } };
  set({ body }, sent).thenState({ name: "Ada", free: { x: 1 }, inner: { a: 1 } });
  set({ body: { ...body, additionalProperties: true } }, { salary: 1 }).thenState({ salary: 1 });
  set({ body: { ...body, additionalProperties: false } }, sent).thenInvalid("");
  set({ body: { type: "object" } }, sent).thenState(sent);
  set({ api: 2, body }, sent).thenState(sent);
});

test("columns are compared with the state", () => {
  const state = { name, ratio: z.number().default(0), note: z.string().optional() };
  refuses({ state, view: { columns: { nmae: "text" } } }, /`nmae`, which is not a field of t; did you mean `name`/);
  refuses({ state, view: { columns: { ratio: "integer" } } }, /columns.ratio is integer.*use "float"/);
  refuses({ state, view: { columns: { note: "text" } } }, /columns.note needs `nullable: true`/);
  refuses({ initial: { name: "" }, view: { columns: { nmae: "text" } } }, /not a field of `initial` of t/);
  kit({ state, view: { columns: { name: "time", ratio: "json", note: { type: "text", nullable: true } } } });
  kit({ state, view: { columns: { other: "text" }, row: () => null } });
});

test("present needs presented", () => {
  refuses({ present: (it: any) => it }, /needs `presented`/);
  set({ present: (it: any) => it, presented: { name } }, { name: "Ada", salary: 1 }).thenPresented({ name: "Ada" });
});

test("an empty string and false are no unique values", () => {
  const unique = { one: (it: any) => it.one, many: (it: any) => it.many };
  const values = (api: number, state: object) => uniqueValues(new Runner(definition({ api, unique }), () => ""), "t", state, "a");
  assert.deepEqual(values(3, { one: "", many: ["", false, "x"] }), [["many", "x"]]);
  assert.deepEqual(values(3, { one: false }), []);
  assert.deepEqual(values(2, { one: "" }), [["one", ""]]);
});

test("all mistakes are named at once", () => {
  const parts = { stateVersion: 0, commands: { A: {}, B: { decide: 1 } }, view: { key: "id", columns: { id: "txet" } } };
  const lines = (more: object) => (error: Error) => (assert.equal(error.message.split("\n").length, 4 + Object.keys(more).length, error.message), true);
  assert.throws(() => kit({ ...parts, api: 2 }), lines({}));
  const more = { data: { requried: [] }, erase: undefined };
  assert.throws(() => kit({ ...parts, ...more }), lines(more));
});

test("older modules load, with warnings", () => {
  const parts = { body: { name, requried: [] }, erase: undefined, initial: { name: "" }, view: { key: "id", columns: { id: "text", nmae: "text" } } };
  for (const api of [1, 2]) {
    const warnings = warningsOf(load(definition({ ...parts, api })).module);
    assert.match(warnings.join("\n"), /^.*is a Standard Schema.*\n.*`requried`.*\n.*erase is undefined.*\n.*`nmae`.*$/);
  }
});

test("the short forms are typed", () => {
  const person = defineAggregate({
    state: { name, age: z.int().nullable().default(null) },
    rejections: ["taken"],
    unique: { name: (state) => state.age !== null && state.name },
    commands: {
      Rename: { schema: { name: z.string(), why: z.string().optional() }, decide: (_state, body) => [{ type: "Renamed", data: { name: body.name } }] },
      // @ts-expect-error The code is not declared.
      Fail: { decide: () => ({ rejection: "takne" }) },
    },
    events: { Renamed: { schema: { name: z.string() }, evolve: (state, data) => ({ ...state, ...data }) } },
  });
  const Rename = defineTransaction({ person }, {
    schema: { id: z.string() },
    rejections: ["same"],
    participants: (body) => [{ type: "person", id: body.id }],
    decide: ([state], { id }) => (state.name === id ? { rejection: "same" } : [{ send: "person", id, command: "Rename", body: { name: id } }]),
  });
  const module = defineModule({ api: 3, aggregates: { person }, transactions: { Rename }, views: { ages: { from: "person", columns: ["age"], indexes: [["age"]] } } });
  const ages = testkit(module).view("ages").given("person", "a", [{ type: "Renamed", data: { name: "Ada" } }]);
  const rows: readonly { id: string; age: number | null }[] = ages.rows;
  assert.deepEqual(rows, [{ id: "a", age: null }]);
  // @ts-expect-error The view lacks that column.
  assert.equal(ages.rows[0]?.name, undefined);
  const two = { person, other: defineAggregate({}) };
  defineModule({ api: 3, aggregates: two, views: { names: { from: "person", columns: { size: "integer" }, row: (state) => ({ size: state.name.length }) } } });
  // @ts-expect-error The type is misspelt.
  defineModule({ api: 3, aggregates: two, views: { names: { from: "persno" } } });
  // @ts-expect-error The name is required.
  testkit(module).aggregate("person").when("Rename", { why: "x" }).thenInvalid("/name");
  // @ts-expect-error The column is misspelt.
  assert.throws(() => world(defineModule({ api: 3, aggregates: { person }, views: { ages: { from: "person", columns: ["aeg"] } } })), /`aeg`/);
});

test("a schema that was not called is named", () => {
  refuses({ body: { name, note: z.string } }, /^[^\n]*Set.schema.note is a function.*call it[^\n]*$/);
});

test("an older module is told that a list of rejections needs api 3", () => {
  refuses({ api: 2, rejections: ["full"] }, /aggregates.t.rejections .*`api: 3`/);
});

test("an older module cannot use the short form of a view", () => {
  const t = defineAggregate({ initial: { name: "" } });
  assert.throws(() => testkit(defineModule({ api: 2, aggregates: { t }, views: { names: { from: "t" } } })), /views.names.(key|columns)/);
});

test("a time in seconds, or a delay in place of a time, gets a warning in an older module", () => {
  const now = Date.parse("2030-01-01T00:00:00Z");
  const warnings: string[] = [];
  const run = (effect: object, at = now) => {
    const events = { Set: { schema: {}, evolve: () => ({}), effects: () => [effect] } };
    const runner = new Runner(load(definition({ api: 2, events })).module, () => "", { warn: (it) => warnings.push(it) });
    for (const _ of [1, 2]) runner.decide("t", {}, "Set", {}, { id: "a", sequence: 0, now: at, principal: null, occurredAt: null });
    return warnings.splice(0).join("\n");
  };
  assert.match(run({ timer: "due", at: now / 1000 + 60, command: "Set" }), /^the timer `due` of t is set to a time in 1970.*milliseconds[^\n]*$/);
  assert.match(run({ eraseAt: 86_400_000 }), /^`eraseAt` of t is set/);
  for (const at of [0, now - 86_400_000, now + 1]) assert.equal(run({ timer: "due", at, command: "Set" }), "");
  assert.equal(run({ eraseAt: null }), "");
  assert.equal(run({ timer: "due", at: 60_000, command: "Set" }, 0), "");
});

test("a time in seconds fails the command, also while the kit's clock is in 1970", () => {
  const timer = (at: (now: number) => number, now: number, api = 3) => {
    const effects = (_state: any, _data: any, context: any) => [{ timer: "due", at: at(context.now), command: "Set" }];
    return kit({ api, events: { Set: { schema: {}, evolve: () => ({}), effects } } }).aggregate("t").when("Set", {}, { now });
  };
  const real = Date.parse("2030-01-01T00:00:00Z");
  for (const now of [0, 5000, real]) {
    assert.throws(() => timer((it) => Math.floor((it + 60_000) / 1000), now), /the timer `due` of t is set to a time in 1970.*milliseconds/);
    for (const at of [() => 0, (it: number) => it, (it: number) => it + 60]) assert.equal(timer(at, now).effects.length, 1);
  }
  assert.throws(() => timer(() => 60_000, real), /in 1970.*in `effects` of t.Set/);
  assert.equal(timer(() => 60_000, 0).effects.length, 1);
  assert.equal(timer((it) => it / 1000 + 60, 0, 2).effects.length, 1);
});

test("a new state must fit its schema, but a replay and a production node do not check", () => {
  const state = { n: z.int().max(10).default(0), place: z.object({ x: z.int() }).optional() };
  const plain = { properties: { n: { type: "integer", default: 0 } }, required: ["n"] };
  const cases: [object, object, RegExp][] = [
    [state, { n: 8.5 }, /the state after `Set` violates its schema at \/n: .*\(in `state` of t\)/],
    [state, { n: 11 }, /violates its schema at \/n: .*10/],
    [state, { n: 1, other: null }, /has \/other, which its schema does not declare/],
    [state, { n: 1, place: { x: 1, y: 2 } }, /has \/place\/y,/],
    [z.object(state), {}, /lacks \/n/],
    [plain, { n: 8.5 }, /violates its schema at \/n/],
    [plain, {}, /violates its schema at \/n/],
    [plain, { n: 1, other: 1 }, /has \/other,/],
  ];
  const context = { id: "a", sequence: 0, now: 0, principal: null, occurredAt: null };
  for (const [schema, body, message] of cases) {
    assert.throws(() => set({ state: schema }, body), message);
    kit({ state: schema }).aggregate("t").given({ type: "Set", data: body }).thenState(body);
    assert.deepEqual(new Runner(load(definition({ state: schema })).module, () => "").decide("t", {}, "Set", body, { ...context }).state, body);
  }
  set({ state }, { n: 10, place: { x: 1 } }).thenState({ n: 10, place: { x: 1 } });
  for (const open of [z.looseObject(state), { ...plain, additionalProperties: true }]) set({ state: open }, { n: 1, other: 1 }).thenState({ n: 1, other: 1 });
  set({ api: 2, state: z.object(state) }, { n: 11 }).thenState({ n: 11 });
});

test("a field that an event's schema drops gets a warning", () => {
  const warnings: string[] = [];
  const runner = new Runner(load(definition({ data: { name } })).module, () => "", { warn: (it) => warnings.push(it) });
  for (const body of [{}, { name: "Ada", note: undefined }, { note: "x" }, { note: "y" }]) {
    runner.decide("t", {}, "Set", body, { id: "a", sequence: 0, now: 0, principal: null, occurredAt: null });
  }
  assert.match(warnings.join("\n"), /^the schema of the event `Set` of t drops \/note[^\n]*$/);
});

test("a schema without a JSON Schema gets advice", () => {
  refuses({ data: { price: z.number().transform((it) => it * 100) } }, /has no JSON Schema.*keep the transform on the command/);
  refuses({ body: { at: z.coerce.date() } }, /has no JSON Schema.*z.iso.datetime/);
});
