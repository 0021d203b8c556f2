// Exports and imports in the types and in the test kit.

import assert from "node:assert/strict";
import { test } from "node:test";

import { defineAggregate, defineModule, defineTransaction } from "phalanx-sdk";
import { testkit, world } from "phalanx-sdk/testing";
import { z } from "zod";

import { definition } from "./one-type.js";
import { warehouse } from "./warehouse.contract.js";
import owner from "./warehouse.js";

const { product } = warehouse.aggregates;
const { Reserve } = product.commands;
const { Restocked } = product.events;
const line = { product: z.string(), count: z.int() };

const order = defineAggregate({
  initial: { status: "new" },
  commands: {
    Place: { schema: line, decide: (_state, data) => [{ type: "Placed", data }] },
    End: { internal: true, schema: { status: z.string() }, decide: (_state, data) => [{ type: "Ended", data }] },
  },
  events: {
    Placed: {
      schema: line,
      evolve: (state) => state,
      effects: (_state, { product: id, count }) => [
        { send: "product", id, command: "Reserve", body: { count }, done: { command: "End", body: { status: "done" } }, rejected: { command: "End", field: "status" } },
      ],
    },
    Ended: { schema: { status: z.string() }, evolve: (_state, data) => data },
  },
});

const TakeAll = defineTransaction({ order, product }, {
  schema: { id: z.string() },
  participants: ({ id }) => [{ type: "order", id }, { type: "product", id }],
  decide: ([, seen], { id }) => [
    { send: "product", id, command: "Reserve", body: { count: seen.stock } },
    { send: "order", id, command: "End", body: { status: JSON.stringify(seen) } },
  ],
});

const ordering = defineModule({
  api: 3,
  aggregates: { order },
  transactions: { TakeAll },
  imports: [Reserve, Restocked, product.state],
  views: {
    stocks: { from: "product" },
    arrivals: {
      key: "id",
      columns: { id: "text", count: "integer" },
      on: { product: { Restocked: ({ count }, { id }, rows) => rows.put({ id, count }) } },
      onErased: { product: ({ id }, rows) => rows.delete(id) },
    },
  },
});

/** A module whose command `Set` of `t` has these effects. */
const sending = (effects: object[], rest: object): any => ({ ...definition({ effects: () => effects }), ...rest });
const run = (effects: object[], rest: object) => () => (testkit(sending(effects, rest)) as any).aggregate("t").when("Set", {});

test("a body must fit both forms of a contract that announces a change", () => {
  const forms = [
    { schema: { type: "object", properties: { a: { enum: ["x", "y"] }, old: { type: ["string", "null"] } } } },
    { schema: { type: "object", properties: { a: { $ref: "#/$defs/a" } }, required: ["a"], $defs: { a: { const: "x" } } } },
  ];
  const imports = [{ ...Reserve, forms }];
  const reserve = (body: object) => run([{ send: "product", id: "p", command: "Reserve", body }], { imports });
  reserve({ a: "x" })();
  assert.throws(reserve({ a: "y" }), /`warehouse.aggregates.product.commands.Reserve` violates its schema at \/a/);
});

test("a test answers for an absent owner, and feeds its events and states", () => {
  const memory = world(ordering).oneShard();
  assert.throws(() => memory.send("order", "a", "Place", { product: "p", count: 1 }), /lacks the owner of .*Reserve.*`.answer/);
  memory.answer(Reserve, ({ body }) => (body.count > 2 ? { rejection: "out-of-stock" } : undefined));
  memory.send("order", "b", "Place", { product: "p", count: 2 });
  memory.send("order", "c", "Place", { product: "p", count: 3 });
  assert.deepEqual(["b", "c"].map((id) => memory.state("order", id).status), ["done", "out-of-stock"]);
  assert.deepEqual(memory.sent(Reserve), [{ id: "p", body: { count: 2 } }, { id: "p", body: { count: 3 } }]);

  memory.feed(product.state, "p", { stock: 2 }).feed(Restocked, "p", { count: 2 });
  memory.view("stocks").thenRows({ id: "p", stock: 2 });
  memory.view("arrivals").thenRows({ id: "p", count: 2 });
  memory.transact("TakeAll", { id: "p" }).thenEvents({ type: "Ended", data: { status: '{"stock":2}' } });
  memory.feedErasure(Restocked, "p").view("arrivals").thenRows();
  assert.throws(() => memory.feed(Restocked, "q", { count: 0 }).view("arrivals"), /events.Restocked` violates its schema at \/count/);
});

test("a test answers imported transactions, calls and erasures", () => {
  const done = { command: "Set", field: "price" };
  const effects = [{ transaction: "Audit", body: { id: "p" } }, { call: "quote", body: { count: 1 } }, { erase: "product", id: "p" }, { claim: "sku:eu", value: "p" }];
  const module = sending([], { imports: [warehouse] });
  module.aggregates.t.commands.Set.internal = false;
  module.aggregates.t.events.Set.effects = (_state: object, data: object) => ("price" in data ? [] : effects.with(1, { ...effects[1], done } as any));
  const memory: any = world(module).answer(warehouse.transactions.Audit, () => ({ rejection: "busy" as never }));
  memory.answer(warehouse.calls.quote, () => ({ output: 7 })).answer(product.erase).send("t", "a", "Set", {});
  assert.deepEqual(memory.state("t", "a"), { price: 7 });
  assert.deepEqual(memory.rejectedEffects(), [{ source: "t/a", command: "transaction:Audit", rejection: "busy" }]);
  assert.deepEqual(memory.sent(product.erase), [{ id: "p", body: {} }]);
});

test("with its owner, an importer gets only what is exported", () => {
  const memory = world(owner, ordering).oneShard();
  memory.send("product", "p", "Restock", { count: 3 });
  memory.transact("TakeAll", { id: "p" }).thenAccepted();
  assert.deepEqual([memory.state("order", "p").status, memory.state("product", "p").stock], ['{"stock":3}', 0]);
  assert.throws(() => memory.answer(Reserve), /cannot stand in/);

  const blind = { api: 3, aggregates: { order }, imports: [Reserve], transactions: { TakeAll } };
  assert.throws(() => (world(owner, blind as { api: number }) as any).oneShard().transact("TakeAll", { id: "p" }), /null/);
  for (const item of [{ ...Reserve, member: "Restock" }, { ...product.state, fields: ["supplier"] }, { ...product.state, fields: undefined }]) {
    assert.throws(() => world(owner, sending([], { imports: [item] })), /imports more of `warehouse.aggregates.product/);
  }
});

test("a use without an import names the line to add", () => {
  const imports = [Restocked];
  const cases: [object, RegExp][] = [
    [{ send: "product", id: "p", command: "Reserve" }, /add `warehouse.aggregates.product.commands.Reserve` to `imports`/],
    [{ erase: "product", id: "p" }, /add `warehouse.aggregates.product.erase`/],
    [{ transaction: "Audit" }, /add `OWNER.transactions.Audit`/],
    [{ call: "quote" }, /add `OWNER.calls.quote`/],
    [{ claim: "sku:eu", value: "p" }, /add `claims: \["sku"\]`/],
  ];
  for (const [effect, message] of cases) assert.throws(run([effect], { imports }), message);
  assert.throws(run([], { imports, views: { stocks: { from: "product", columns: { stock: "integer" } } } }), /add `warehouse.aggregates.product.state`/);
  run([{ claim: "sku:eu", value: "p" }], { claims: ["sku"] })();
});

test("a boundary that names nothing is a mistake of the definition", () => {
  const cases: [object, RegExp][] = [
    [{ exports: { aggregates: { t: { commands: ["Sett"] } } } }, /exports.aggregates.t.commands has `Sett`.*did you mean `Set`/],
    [{ exports: { aggregates: { t: { erase: true } }, views: ["all"] } }, /needs an `erase` function of t\nexports.views has `all`/],
    [{ exports: "everything" }, /exports must be an object, or "all"/],
    [{ claims: ["_inbox_home"] }, /invalid name `_inbox_home`/],
    [{ imports: [undefined] }, /imports\[0\] must be a part of a contract/],
    [{ imports: [product.state], views: { all: { from: "product", columns: ["supplier"] } } }, /`supplier`, which is not a field of product/],
    [{ accepts: { product: { Restocked: 2 } } }, /`accepts` is replaced by `imports`/],
  ];
  for (const [rest, message] of cases) assert.throws(run([], rest), message);
});
