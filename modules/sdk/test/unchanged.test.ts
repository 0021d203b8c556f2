// An event skips its schema only if that schema has just left the same data unchanged.

import assert from "node:assert/strict";
import { test } from "node:test";

import { z } from "zod";

import { load } from "../runtime/load.js";
import { Runner } from "../runtime/runner.js";

/** Sends a command that has its event's schema, and whose `decide` stores what `change` returns. Returns the event's data. */
function sharing(fields: object, change = (body: any): unknown => body, api = 3): any {
  const schema = () => (api === 3 ? { ...fields } : fields);
  const commands = { Set: { schema: schema(), decide: (_: any, body: any) => [{ type: "Set", data: change(body) }] } };
  const events = { Set: { schema: schema(), evolve: (_: any, data: any) => data } };
  const runner = new Runner(load({ api, aggregates: { t: { commands, events } } }).module, () => "");
  const context = { id: "a", sequence: 0, now: 0, principal: null, occurredAt: null };
  return (body: object) => runner.decide("t", {}, "Set", body, { ...context }).events[0].data;
}

test("an unchanged body passes its schema once", () => {
  let passes = 0;
  const counted = z.array(z.object({ a: z.int(), b: z.int() })).refine(() => ++passes > 0);
  for (const [fields, api] of [[{ lines: counted }, 3], [z.object({ lines: counted }), 2]] as const) {
    const send = sharing(fields, (body) => ({ ...body }), api);
    passes = 0;
    assert.equal(JSON.stringify(send({ lines: [{ b: 2, a: 1 }] })), '{"lines":[{"a":1,"b":2}]}');
    assert.equal(passes, 1);
  }
});

test("whatever decide changes is checked", () => {
  const lines = z.array(z.strictObject({ a: z.int() })).max(1);
  const changes: ((body: any) => unknown)[] = [
    (body) => (body.lines[0].a = "x"),
    (body) => (body.lines[0].b = undefined),
    (body) => delete body.lines[0].a,
    (body) => body.lines.push({ a: 1 }),
    (body) => (body.lines.length = 2),
    (body) => (body.lines = { 0: body.lines[0], length: 1 }),
  ];
  for (const change of changes) {
    const send = sharing({ lines }, (body) => (change(body), body));
    assert.throws(() => send({ lines: [{ a: 1 }] }), /violates its schema at \/lines/, String(change));
  }
});

test("a part that the schema passes through is checked again after decide has changed it", () => {
  const send = sharing({ part: z.any().refine((it) => it.a === 1) }, (body) => (body.part.a++, body));
  assert.throws(() => send({ part: { a: 1 } }), /violates its schema at \/part/);
});

test("the order of keys that decide has chosen is kept", () => {
  const send = sharing({ all: z.record(z.string(), z.int()) }, () => ({ all: { b: 2, a: 1 } }));
  assert.deepEqual(Object.keys(send({ all: { a: 1, b: 2 } }).all), ["b", "a"]);
});

test("a schema that changes the body in place runs twice, like one that copies it", () => {
  const schema = z.preprocess((body: any) => Object.assign(body, { ml: body.ml * 1000 }), z.object({ ml: z.number() }));
  assert.throws(() => sharing(schema, undefined, 2)({ ml: 2 }), /converted twice/);
  assert.throws(() => sharing({ part: schema })({ part: { ml: 2 } }), /converted twice/);
});
