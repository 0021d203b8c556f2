// `rows.getMany`: its results, types and limits, and how often it runs a handler.

import assert from "node:assert/strict";
import { test } from "node:test";

import { defineAggregate, defineModule, type ManyRows } from "phalanx-sdk";
import { testkit } from "phalanx-sdk/testing";

const note = defineAggregate({ commands: { Touch: { decide: () => [{ type: "Touched" }] } }, events: { Touched: { evolve: (state) => state } } });
const columns = { id: "text", n: "integer" } as const;
const keys = (count: number) => Array.from({ length: count }, (_, at) => `n/${at}`);

function moduleOf(Touched: (...all: any[]) => unknown, parts: object): any {
  return { api: 3, aggregates: { note }, views: { notes: { key: "id", columns, on: { note: { Touched } }, ...parts } } };
}

/** How often one event runs the handler. */
function runsOf(handler: (rows: ManyRows<typeof columns>) => unknown, parts: object = {}) {
  let runs = 0;
  const Touched = (...all: any[]) => {
    runs++;
    handler(all[2]);
  };
  (testkit as any)(moduleOf(Touched, parts)).view("notes").given("note", "n", [{ type: "Touched" }]);
  return runs;
}

test("one miss asks for all keys, and reading them again is free", () => {
  assert.equal(runsOf((rows) => rows.getMany([])), 1);
  assert.equal(runsOf((rows) => [rows.getMany(keys(1000)), keys(1000).map(rows.get)]), 2);
});

test("rows are copies in the order of the keys, with the handler's own changes", () => {
  runsOf(({ getMany, put, delete: remove }) => {
    for (const id of ["a", "b", "c"]) put({ id, n: 1 });
    remove("c");
    const found = getMany(["b", "none", "a", "c", "b"]);
    found[0]!.n = 2;
    assert.deepEqual(found, [{ id: "b", n: 2 }, null, { id: "a", n: 1 }, null, { id: "b", n: 1 }]);
  });
});

test("limits, scopes and the types of keys hold", () => {
  assert.throws(() => runsOf((rows) => rows.getMany(keys(1001))), /at most 1000 keys, but got 1001/);
  assert.throws(() => runsOf((rows) => [rows.get("a"), rows.getMany(keys(1000))]), /more than 1000 rows/);
  assert.throws(() => runsOf((rows) => keys(251).map((key) => rows.getMany([key]))), /more than 250 rows/);
  assert.throws(() => runsOf((rows) => rows.getMany(["n", "other"]), { scope: "aggregate" }), /`other` does not belong to this aggregate/);
  assert.throws(() => runsOf((rows) => rows.getMany(["a", 1])), /has the type text/);
  assert.throws(() => runsOf((rows) => rows.getMany("a" as any)), /takes an array of keys/);
  assert.throws(() => runsOf((rows) => rows.getMany([null as any])), /cannot be null/);
});

test("a private table has it too, with its own columns", () => {
  const module = defineModule({
    api: 3,
    aggregates: { note },
    views: {
      notes: {
        key: "id",
        columns,
        tables: { counts: { key: "id", columns: { id: "text", count: "integer" } } },
        on: {
          note: {
            Touched(_data, { id }, rows) {
              const count = (rows.table("counts").getMany(["none", id])[1]?.count ?? 0) + 1;
              rows.table("counts").put({ id, count });
              rows.put({ id, n: (rows.getMany([id])[0]?.n ?? 0) + count });
            },
          },
        },
      },
    },
  });
  testkit(module).view("notes").given("note", "n", [{ type: "Touched" }, { type: "Touched" }]).thenRows({ id: "n", n: 3 });
});
