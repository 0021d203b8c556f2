// What fails on a node fails in the test kit. These modules have no types, and plain JSON Schemas.

import assert from "node:assert/strict";
import { test } from "node:test";

import { buildSync } from "esbuild";
import { testkit } from "phalanx-sdk/testing";

import { rust } from "./rust.contract.js";

const count = { type: "object", properties: { n: { type: "integer" } }, required: ["n"], additionalProperties: false };

const accept = (_: any, body: any) => [{ type: "Set", data: body }];

function kit({ decide = accept, schema = count, event = {}, ...rest }: any = {}): any {
  const counter = {
    initial: { n: 0 },
    rejections: { full: count },
    commands: { Set: { schema, internal: false, decide } },
    events: { Set: { schema: count, evolve: (_: any, data: any) => data, ...event } },
  };
  return testkit({ api: 3, aggregates: { counter }, ...rest });
}

const set = (parts?: object, body: object = { n: 1 }) => kit(parts).aggregate("counter").when("Set", body);
const running = (code: () => unknown) => () => set({ decide: () => (code(), []) });

test("JSON Schemas validate bodies, events and rejections", () => {
  set().thenState({ n: 1 });
  set({}, { n: "1" }).thenInvalid("/n");
  set({}, {}).thenInvalid("");
  set({}, { n: 1, m: 2 }).thenInvalid("");
  set({ schema: { properties: { to: { format: "email" } } } }, { to: "ada" }).thenInvalid("/to");
  assert.throws(() => set({ decide: () => [{ type: "Set", data: { n: 0.5 } }] }), /`Set` of counter violates its schema at \/n/);
  assert.throws(() => set({ decide: () => ({ rejection: "full" }) }), /`full` of counter violates its schema/);
  assert.throws(() => kit().aggregate("counter").given({ type: "Set" }), /violates its schema/);
});

test("a schema that a node refuses is refused", () => {
  const matching = (pattern: string) => () => kit({ schema: { properties: { text: { pattern } } } });
  for (const pattern of ["^(?!a)", "(?<=a)b", "(a)\\1"]) assert.throws(matching(pattern), /lookaround or a backreference/);
  for (const pattern of ["\\(?=", "[(?=]", "(?<name>a)", "\\\\1"]) matching(pattern)();
  assert.throws(() => kit({ schema: { required: "n" } }), /schema of aggregates.counter.commands.Set is invalid/);
  assert.throws(() => kit({ schema: { $ref: "other.json" } }), /only use local references/);
});

test("random numbers and Node's globals are unavailable during a call, and back afterwards", () => {
  const before = Object.getOwnPropertyDescriptors(globalThis);
  assert.throws(() => set({ event: { evolve: () => ({ n: Date.now() }) } }), /the current time is not available.*\(in `evolve` of counter.Set\)/);
  assert.throws(running(() => Math.random()), /Math.random\(\) is not available/);
  assert.throws(running(() => "a".localeCompare("b")), /locale/);
  assert.throws(running(() => crypto.randomUUID()), /crypto is not defined/);
  assert.throws(running(() => process.env), /process is not defined/);
  assert.throws(running(() => performance.now()), /performance is not defined/);
  for (const key of ["Date", "URL", "console", "crypto", "process", "performance"]) {
    assert.deepEqual(Object.getOwnPropertyDescriptor(globalThis, key), before[key]);
  }
  assert.ok(Date.now() > 0 && new Date().constructor === Date && Math.random() < 1 && "a".localeCompare("b") < 0);
});

test("a module has UTC and URLs", () => {
  process.env.TZ = "Asia/Tokyo";
  const decide = () => [{ type: "Set", data: { n: new Date(0).getHours() + Number(new URL("http://localhost:81").port) } }];
  set({ decide }).thenState({ n: 81 });
  assert.equal(new Date(0).getHours(), 9);
});

test("states are frozen JSON, and evolve is pure", () => {
  let calls = 0;
  assert.throws(() => set({ event: { evolve: (state: any) => Object.assign(state, { n: 1 }) } }), /read only.*`evolve` of counter.Set/);
  assert.throws(() => set({ event: { evolve: () => ({ n: new Map() }) } }), /at \/n, an instance of Map/);
  assert.throws(() => set({ event: { evolve: () => ({ n: ++calls }) } }), /replay to a different state/);
});

test("an effect must fit its target", () => {
  const effect = (it: object) => () => set({ event: { effects: () => [it] }, claims: ["names"], imports: [rust] });
  const body = { amount_cents: 1 };
  assert.throws(effect({ timer: "t", at: 0, command: "Reset" }), /`Reset` is not one of the commands of counter: Set/);
  assert.throws(effect({ send: "counter", id: "c", command: "Set" }), /`Set` for counter violates its schema/);
  assert.throws(effect({ send: "account", id: "a/b", command: "Deposit", body }), /"a\/b" is not a valid id/);
  assert.throws(effect({ claim: "names", value: "ada", done: { command: "Set" } }), /violates its schema/);
  effect({ send: "account", id: "acme!a-1", command: "Deposit", body })();
});

test("a row must fit its columns", () => {
  const view = (handler: (rows: any) => unknown, event = "Set") => () => {
    const counts = { key: "id", columns: { id: "text", n: "integer" }, on: { counter: { [event]: (...all: any[]) => handler(all[2]) } } };
    return kit({ views: { counts } }).view("counts").given("counter", "c", [{ type: "Set", data: { n: 1 } }]);
  };
  const reading = (rows: number) => view((it) => Array.from({ length: rows }, (_, key) => it.get(String(key))));
  assert.throws(view((rows) => rows.put({ id: "c", n: 0.5 })), /`n` of the view counts has the type integer/);
  assert.throws(view((rows) => rows.put({ id: "c" })), /`n` of the view counts is not nullable/);
  assert.throws(view((rows) => rows.put({ id: "c", n: 1, m: 1 })), /no column `m`/);
  assert.throws(view((rows) => rows.get(1)), /`id` of the view counts has the type text/);
  assert.throws(view(() => {}, "Sett"), /`Sett` is not one of the events/);
  assert.throws(() => reading(0)().given("countre", "c", []), /`countre` is not one of/);
  reading(250)();
  assert.throws(reading(251), /more than 250 rows/);
});

test("a scoped view keeps to the keys of its aggregate", () => {
  const putting = (id: string) => () => {
    const on = { counter: { Set: (_data: any, _meta: any, rows: any) => rows.put({ id }) } };
    kit({ views: { own: { scope: "aggregate", key: "id", columns: { id: "text" }, on } } }).view("own").given("counter", "c", [{ type: "Set", data: { n: 1 } }]);
  };
  putting("c")();
  putting("c/1")();
  assert.throws(putting("cd"), /`cd` does not belong to this aggregate/);
});

test("a bundle gets nothing from the SDK but an identity function", () => {
  const contents = 'import { defineModule } from "phalanx-sdk"; export default defineModule({ api: 3 });';
  const { outputFiles } = buildSync({ stdin: { contents, resolveDir: "." }, bundle: true, minify: true, format: "esm", write: false });
  assert.match(outputFiles[0]?.text ?? "", /^var (\w)=(\w)=>\2;var (\w)=\1\({api:3}\);export{\3 as default};\n$/);
});

test("a command cannot nest a state or an event beyond the limit, but a history can", () => {
  const event = { schema: { type: "object" }, evolve: (undo: any) => ({ undo }) };
  const after = (length: number, decide = accept) =>
    kit({ event, decide }).aggregate("counter").given(...Array.from({ length }, () => ({ type: "Set" })));
  after(98).when("Set", { n: 1 });
  assert.throws(() => after(99).when("Set", { n: 1 }), /the state has.*more than 100 levels/);
  const save = (state: any) => [{ type: "Set", data: { states: [state] } }];
  assert.throws(() => after(98, save).when("Set", { n: 1 }), /the event `Set` has.*more than 100 levels/);
  after(110);
});
