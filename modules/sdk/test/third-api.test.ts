// The short forms of `api: 3`, and the checks of a definition.

import assert from "node:assert/strict";
import { test } from "node:test";

import { toStandardJsonSchema } from "@valibot/to-json-schema";
import { defineAggregate, defineModule, defineTransaction } from "phalanx-sdk";
import { testkit, world } from "phalanx-sdk/testing";
import * as v from "valibot";
import { z } from "zod";

import { load } from "../runtime/load.js";
import { Runner } from "../runtime/runner.js";
import { uniqueValues } from "../runtime/unique.js";
import { definition, kit, set } from "./one-type.js";
import todos from "./todo.js";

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
  set({ body }, { a: "x" }).thenState({ a: "x", c: true });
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
  assert.throws(() => kit({ api: 2, view: {} }), /views.rows.(key|columns)/);
});

test("a schema without a JSON Schema gets advice", () => {
  refuses({ data: { price: z.number().transform((it) => it * 100) } }, /has no JSON Schema.*keep the transform on the command/);
  refuses({ body: { at: z.coerce.date() } }, /has no JSON Schema.*z.iso.datetime/);
});

test("a column is nullable unless the schema supplies its field", () => {
  const state = { caught: z.string().optional().catch(""), noted: z.string().optional().meta({ default: "" }), filled: name.optional() };
  for (const schema of [state, z.object(state)]) assert.deepEqual(columns({ state: schema, view: {} }), ["id: text", "caught: text?", "noted: text?", "filled: text"]);
});

test("an optional field around a default is refused, in a body and in an event", () => {
  const patch = z.object({ name, note: z.string() }).partial();
  refuses({ body: patch }, /^[^\n]*commands.Set.schema.name is optional around a default[^\n]*$/);
  refuses({ data: { all: z.array(z.lazy(() => patch)) } }, /events.Set.schema.all.name is optional around a default/);
  refuses({ body: { name: name.nullish() } }, /schema.name is optional/);
  kit({ body: { a: z.string().optional().default(""), b: z.string().optional().catch(""), c: z.object({ name }).optional() }, state: patch });
});

test("valibot's actions that keep the type need no JSON Schema", () => {
  const code = toStandardJsonSchema(v.pipe(v.string(), v.trim(), v.toUpperCase(), v.check((it) => it !== "NO"), v.regex(/^\w+$/i), v.brand("Code")));
  const parts = { body: { code }, data: { code }, state: { code }, initial: { code: "A" } };
  set(parts, { code: " ab " }).thenState({ code: "AB" });
  set(parts, { code: "no" }).thenInvalid("/code");
  assert.equal(manifest(parts).aggregates[0].events[0].schema.properties.code.type, "string");
  refuses({ data: { size: toStandardJsonSchema(v.pipe(v.string(), v.transform((it) => it.length))) } }, /has no JSON Schema/);
});
