// The check of what a command changes in a state.

import assert from "node:assert/strict";
import { test } from "node:test";

import { toStandardJsonSchema } from "@valibot/to-json-schema";
import * as v from "valibot";
import { z } from "zod";

import { kit, set } from "./one-type.js";

/** Sends a command whose event makes `change` to a state that a replay has given. */
function changing(state: object, before: object, change: (state: any) => object) {
  const evolve = (it: any, data: any) => data.before ?? change(it);
  return kit({ state, initial: {}, evolve }).aggregate("t").given({ type: "Set", data: { before } }).when("Set", {});
}

const natural = z.int().min(0);
const plainNatural = { type: "integer", minimum: 0 };

test("a new state must fit its schema, but a replay does not check", () => {
  const state = { n: z.int().max(10).default(0), place: z.object({ x: z.int() }).optional() };
  const plain = { properties: { n: { type: "integer", maximum: 10, default: 0 }, code: { pattern: "^a", maxLength: 2 } }, required: ["n"] };
  const cases: [object, object, RegExp][] = [
    [state, { n: 8.5 }, /the state after `Set` violates its schema at \/n: .*\(in `state` of t\)/],
    [state, { n: 11 }, /at \/n: .*10/],
    [state, { n: 1, other: null }, /at \/other: the schema does not declare/],
    [state, { n: 1, place: { x: 1, y: 2 } }, /at \/place\/y:/],
    [state, { n: 1, place: [] }, /at \/place:/],
    [z.object(state), {}, /at \/n: the field is missing/],
    [z.object(state).refine((it) => it.n !== 3, "not three"), { n: 3 }, /violates its schema: not three/],
    [plain, { n: 8.5 }, /at \/n: it must be of the type integer/],
    [plain, { n: 11 }, /at \/n: its `maximum` is 10/],
    [plain, { n: 1, code: "b" }, /at \/code: its `pattern`/],
    [plain, {}, /at \/n: the field is missing/],
    [plain, { n: 1, other: 1 }, /at \/other:/],
  ];
  for (const [schema, body, message] of cases) {
    assert.throws(() => set({ state: schema }, body), message);
    kit({ state: schema }).aggregate("t").given({ type: "Set", data: body }).thenState(body);
  }
  set({ state }, { n: 10, place: { x: 1 } }).thenState({ n: 10, place: { x: 1 } });
  set({ state: plain }, { n: 1, code: "a😀" }).thenState({ n: 1, code: "a😀" });
  for (const open of [z.looseObject(state), { ...plain, additionalProperties: true }]) set({ state: open }, { n: 1, other: 1 }).thenState({ n: 1, other: 1 });
  set({ api: 2, state: z.object(state) }, { n: 11 }).thenState({ n: 11 });
});

test("a state may not hold a value that its schema would replace", () => {
  const cases: [object, unknown][] = [[z.coerce.number(), "057"], [z.int().catch(0), "05"], [z.enum(["a"]).catch("a"), "b"], [natural.catch(0), -1]];
  for (const [n, value] of cases) assert.throws(() => set({ state: { n }, initial: {} }, { n: value }), /at \/n: the schema would replace/);
  const state = { n: z.coerce.number(), m: natural.min(1).catch(0), text: z.string().trim() };
  set({ state, initial: {} }, { n: 1.5, m: 0, text: "a " }).thenState({ n: 1.5, m: 0, text: "a " });
});

test("a record's key that a library drops is refused", () => {
  const valibot = toStandardJsonSchema(v.object({ all: v.record(v.string(), v.number()) }));
  assert.throws(() => set({ data: valibot }, { all: { prototype: 1 } }), /drops \/all\/prototype/);
  assert.throws(() => set({ data: { all: z.record(z.string(), z.int()) } }, JSON.parse('{"all": {"__proto__": 1}}')), /drops \/all\/__proto__/);
  set({ data: { all: z.record(z.string(), z.int()) } }, { all: { prototype: 1 } }).thenState({ all: { prototype: 1 } });
});

test("only a violation at a path that had none fails a command", () => {
  const valibot = v.pipe(v.number(), v.minValue(0));
  const schemas = [
    { a: natural, b: natural, all: z.array(natural) },
    toStandardJsonSchema(v.object({ a: valibot, b: valibot, all: v.array(valibot) })),
    { properties: { a: plainNatural, b: plainNatural, all: { items: plainNatural } } },
  ];
  for (const state of schemas) {
    const before = { a: -50, b: 0, all: [1, -1, 2] };
    for (const change of [{ a: -40 }, { b: 1 }, { all: [1, -2, 2, 3] }]) changing(state, before, (it) => ({ ...it, ...change })).thenState({ ...before, ...change });
    assert.throws(() => changing(state, before, (it) => ({ ...it, b: -1 })), /at \/b:/);
    assert.throws(() => changing(state, before, (it) => ({ ...it, all: [...it.all, -3] })), /at \/all\/3:/);
  }
});

test("a default is valid, and excuses no other value", () => {
  const state = { email: z.email().default("") };
  changing(state, { email: "ada@example.com" }, () => ({ email: "" })).thenState({ email: "" });
  assert.throws(() => set({ state }, { email: "ada" }), /at \/email:/);
  const players = { all: z.array(z.string()).min(2).default([]) };
  changing(players, { all: [] }, () => ({ all: ["ada"] })).thenState({ all: ["ada"] });
  changing(players, { all: ["ada", "bo"] }, () => ({ all: [] })).thenState({ all: [] });
  assert.throws(() => changing(players, { all: ["ada", "bo"] }, () => ({ all: ["ada"] })), /at \/all:/);
});

test("another alternative of a union checks the unchanged fields again", () => {
  const zod = z.discriminatedUnion("status", [z.object({ status: z.literal("open"), paid: z.null() }), z.object({ status: z.literal("paid"), paid: z.int() })]);
  for (const state of [zod, z.union(zod.options), z.toJSONSchema(zod)]) {
    const before = { status: "open", paid: null };
    changing(state, before, () => ({ status: "paid", paid: 1 })).thenState({ status: "paid", paid: 1 });
    for (const status of ["paid", "lost"]) assert.throws(() => changing(state, before, (it) => ({ ...it, status })), /violates its schema/);
  }
});

test("the limits and refinements of a container hold", () => {
  const sorting = z.array(z.int()).max(3).refine((all) => all.sort().every((it, at) => it !== all[at + 1]), "repeated");
  const adding = (...more: number[]) => changing({ all: sorting }, { all: [2, 1] }, (it) => ({ all: [...it.all, ...more] }));
  adding(3).thenState({ all: [2, 1, 3] });
  assert.throws(() => adding(1), /at \/all: repeated/);
  assert.throws(() => adding(3, 4), /at \/all: .*3/);
  assert.throws(() => changing({ all: z.record(z.string().min(2), z.int()) }, { all: {} }, () => ({ all: { a: 1 } })), /at \/all\/a:/);
});

test("the unchanged parts of a large state are not validated", () => {
  let passes = 0;
  const counted = () => ++passes > 0;
  const item = z.object({ n: natural.refine(counted) });
  const all = Array.from({ length: 1000 }, (_, n) => ({ n }));
  const before = { all, byKey: { ...all } };
  const valibot = v.object({ n: v.pipe(v.number(), v.minValue(0), v.check(counted)) });
  const schemas = [
    z.object({ all: z.array(item).max(5000).default([]), byKey: z.record(z.string(), item).nullable() }).refine((it) => it.all.length > 0),
    toStandardJsonSchema(v.object({ all: v.array(valibot), byKey: v.record(v.string(), valibot) })),
  ];
  const changes: ((state: any, n: number) => object)[] = [
    (it, n) => ({ all: [...it.all, { n }] }),
    (it, n) => ({ all: [{ n }, ...it.all] }),
    (it, n) => ({ all: [...it.all.slice(1), { n }] }),
    (it, n) => ({ all: it.all.map((one: any) => ({ ...one, ...(one.n === 500 && { n }) })) }),
    (it, n) => ({ byKey: { ...it.byKey, 500: { n } } }),
  ];
  for (const state of schemas) {
    for (const change of changes) {
      passes = 0;
      assert.equal(changing(state, before, (it) => ({ ...it, ...change(it, 7) })).events.length, 1);
      assert.ok(passes <= 1, `${passes} passes for ${change}`);
      assert.throws(() => changing(state, before, (it) => ({ ...it, ...change(it, -1) })), /violates its schema at \/\w+\/\d+\/n/);
    }
  }
});

test("the items of an event's array are validated again only for another schema", () => {
  let passes = 0;
  const item = z.int().refine(() => ++passes > 0);
  const data = { all: z.array(item) };
  set({ data, state: { all: z.array(item).max(2).default([]) } }, { all: [1, 2] }).thenState({ all: [1, 2] });
  const inState = passes;
  set({ data }, { all: [1, 2] });
  assert.equal(passes, 2 * inState);
  assert.throws(() => set({ data, state: { all: z.array(item).max(2).default([]) } }, { all: [1, 2, 3] }), /at \/all:/);
  assert.throws(() => set({ data, state: { all: z.array(natural).default([]) } }, { all: [1, -2] }), /at \/all\/1:/);
});

test("a primitive has the verdict of its own schema", () => {
  const schemas = [z.string(), z.email(), z.string().min(2), z.boolean(), z.int(), natural, z.int().positive().lt(2), z.int().multipleOf(2), z.int32()];
  for (const schema of schemas) {
    for (const it of ["", "ab", true, null, -1, 0, 0.5, 1, 2, 2 ** 40]) {
      const change = () => changing({ it: schema.optional() }, {}, () => ({ it }));
      if (schema.safeParse(it).success) change().thenState({ it });
      else assert.throws(change, /at \/it:/);
    }
  }
});
