// Private tables, links and the rules of `api: 2` for views. These modules have no types.

import assert from "node:assert/strict";
import { test } from "node:test";

import { testkit } from "phalanx-sdk/testing";

import { Runner } from "../runtime/runner.js";

function view(parts: object, Touched: (data: any, meta: any, rows: any) => void = () => {}, api = 2) {
  const note = { events: { Touched: { evolve: (state: any) => state } }, erase: () => [] };
  const notes = { key: "id", columns: { id: "text", at: "time" }, on: { note: { Touched } }, ...parts };
  const events = [{ type: "Touched" }, { type: "Touched" }];
  return (testkit as any)({ api, aggregates: { note }, views: { notes } }).view("notes").given("note", "n", events, { time: 7 });
}

const scope = "aggregate";

test("a private table has rows of its own, which a scope limits and erases", () => {
  const parts = { scope, tables: { counts: { key: "id", columns: { id: "text", n: "integer" } } } };
  const counted = view(parts, (_, { id }, rows) => {
    rows.put({ id, at: Date.now() });
    rows.table("counts").put({ id, n: (rows.table("counts").get(id)?.n ?? 0) + 1 });
  });
  assert.deepEqual(counted.thenRows({ id: "n", at: 7 }).table("counts"), [{ id: "n", n: 2 }]);
  assert.deepEqual(counted.givenErased("note", "n").table("counts"), []);
  assert.throws(() => view(parts, (_, _meta, rows) => rows.table("counts").get("other")), /does not belong/);
  assert.throws(() => view(parts, (_, { id }, rows) => rows.table("counts").put({ id })), /`n` of the table counts is not nullable/);
  assert.throws(() => view(parts, (_, _meta, rows) => rows.table("count")), /`count` is not declared in `tables`/);
});

test("what a node refuses of a view is refused", () => {
  assert.throws(() => view({}), /would keep the rows of an erased `note`/);
  view({}, undefined, 1);
  view({ keepsErased: true, links: { same: { column: "id", view: "notes" } } });
  view({ onErased: { note: () => {} } });
  assert.throws(() => view({ scope, links: { same: { column: "at", view: "notes" } } }), /key has a different type/);
  assert.throws(() => view({ scope, links: { same: { column: "ib", view: "others" } } }), /no column `ib`/);
  assert.throws(() => view({ scope }, (_, { id }, rows) => rows.put({ id, at: Date.UTC(9999, 11, 31) })), /to 9999-12-30T22:00:00Z/);
});

test("with api 1, a row has sorted keys except for the handler that has put it, in any batch", () => {
  const given = { j: { z: 1, "😀": 1, "\uff01": 1, a: 1 }, id: "n" };
  const sorted = { id: "n", j: { a: 1, z: 1, "\uff01": 1, "😀": 1 } };
  const seen: unknown[] = [];
  const Touched = (_data: any, _meta: any, rows: any) => {
    seen.push(rows.get("n"));
    rows.put(given);
    seen.push(rows.get("n"));
  };
  const check = () => assert.equal(JSON.stringify(seen.splice(0)), JSON.stringify([null, given, sorted, given]));
  const notes = { key: "id", columns: { id: "text", j: "json" }, on: { note: { Touched } } };
  view(notes, Touched, 1);
  check();
  const part = { type: "Touched", data: {} };
  const event = { type: "note", parts: [part], meta: { id: "n", time: 0 } };
  for (const batch of [[event, event], [{ ...event, parts: [part, part] }]]) {
    new Runner({ api: 1, views: { notes } }, () => "").project("notes", batch, [["n", null]], () => true);
    check();
  }
});
