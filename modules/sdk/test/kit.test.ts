// Checks that true assertions pass and false ones fail, on a zod module.

import assert from "node:assert/strict";
import { test } from "node:test";

import { defineAggregate } from "phalanx-sdk";
import { testkit } from "phalanx-sdk/testing";
import shop from "./shop.js";

const kit = testkit(shop);
const cart = kit.aggregate("cart");
const added = (item: string) => ({ type: "Added", data: { item } }) as const;
const fails = (check: () => unknown, message = /./) => assert.throws(check, { name: "AssertionError", message });

test("an accepted command has its events, effects and state", () => {
  const outcome = cart.given(added("tea")).when("Add", { item: "jam" }, { now: 500 });
  outcome
    .thenEvents(added("jam"))
    .thenEffects(
      { timer: "order", at: 1500, command: "Order", body: {} },
      { send: "stock", id: "jam", command: "Take", body: { count: 1 }, rejected: { command: "Drop", body: { item: "jam" }, field: "reason" } },
    )
    .thenState({ status: "open", items: ["tea", "jam"] });
  assert.deepEqual(outcome.effects[0], { timer: "order", at: 1500, command: "Order" });
  fails(() => outcome.thenEvents());
  fails(() => outcome.thenEvents(added("tea")));
  fails(() => outcome.thenEffects({ timer: "order", at: 1500, command: "Order" }));
  fails(() => outcome.thenState({ status: "open", items: ["jam"] }));
  fails(() => outcome.thenRejected("closed"), /but it is accepted with .*jam/);
  fails(() => outcome.thenInvalid(), /but it is accepted/);
  cart.thenState({ status: "open", items: [] });
});

test("a rejection has its code and fields, and a default fills the body", () => {
  const stock = kit.aggregate("stock");
  stock.when("Take").thenRejected("sold-out", { left: 0 }).thenState({ left: 0 });
  fails(() => stock.when("Take").thenRejected("sold-out", { left: 1 }));
  fails(() => stock.when("Take").thenEvents(), /rejected with `sold-out` {"left":0}/);
  stock.given({ type: "Changed", data: { by: 2 } }).when("Take").thenEvents({ type: "Changed", data: { by: -1 } });
});

test("a test goes on from a refused command only if it has expected that", () => {
  const ordered = cart.when("Order").thenEvents({ type: "Ordered" }).thenEffects({ cancel: "order" });
  fails(() => ordered.when("Add", { item: "tea" }).when("Order"), /rejected with `closed`/);
  fails(() => ordered.when("Add", { item: "tea" }).thenState({ status: "ordered", items: [] }), /rejected with `closed`/);
  ordered.when("Add", { item: "tea" }).thenRejected("closed").when("Order");
});

test("an invalid body is located", () => {
  cart.when("Add", { item: "" }).thenInvalid("/item");
  fails(() => cart.when("Add", { item: "" }).thenInvalid("/count"), /violates its schema at \/item/);
});

test("old and retired events are read through their upcasters", () => {
  cart
    .given({ type: "Added", version: 1, data: { sku: "tea" } }, { type: "Filled", data: { items: ["jam", "oil"] } })
    .thenState({ status: "open", items: ["tea", "jam", "oil"] });
  assert.throws(() => cart.given({ type: "Added", version: 1, data: { name: "tea" } }), /`Added` of cart violates its schema at \/item/);
  assert.throws(() => cart.given({ type: "Added", version: 3, data: { item: "tea" } }), /no version 3/);
});

test("an erasure has its effects or is refused", () => {
  kit.aggregate("cart", "c-7").whenErased().thenEffects({ release: "carts", value: "c-7" });
  const refused = cart.given({ type: "Ordered" }).whenErased();
  refused.thenRefused("ordered");
  fails(() => refused.thenRefused("open"));
  fails(() => refused.thenEffects(), /refused: ordered/);
  fails(() => cart.whenErased().thenRefused(), /allowed/);
  assert.throws(() => kit.aggregate("stock").whenErased(), /no `erase`/);
});

test("a view has the rows of several aggregates", () => {
  const view = kit
    .view("carts")
    .given("cart", "b", [{ type: "Filled", data: { items: ["tea", "jam"] } }])
    .given("cart", "a", [{ type: "Added", version: 1, data: { sku: "oil" } }])
    .given("cart", "b", [{ type: "Ordered" }], { time: 9 });
  const b = { id: "b", items: ["tea", "jam"], events: 2, ordered_at: 9 };
  view.thenRows(b, { id: "a", items: ["oil"], events: 1 });
  fails(() => view.thenRows(b));
  view.givenErased("cart", "a").thenRows(b);
  assert.deepEqual(view.rows.map((row) => row.id), ["a", "b"]);
});

test("a view of a state shows its fields, or the row that is made of it", () => {
  const changed = (by: number) => ({ type: "Changed", data: { by } }) as const;
  const stocks = kit.view("stocks").given("stock", "tea", [changed(5), changed(-2)]).given("cart", "a", [added("tea")]);
  stocks.thenRows({ id: "tea", left: 3 }).givenErased("cart", "tea").thenRows({ id: "tea", left: 3 });
  stocks.givenErased("stock", "tea").thenRows();
  const carts = kit.view("open_carts").given("cart", "a", [added("tea"), added("jam")]);
  carts.thenRows({ id: "a", items: 2, events: 2 }).given("cart", "a", [{ type: "Ordered" }]).thenRows();
});

test("an erasure deletes the rows that the aggregate owns", () => {
  const lines = kit.view("lines").given("cart", "a", [added("tea"), added("jam")]).given("cart", "ab", [added("oil")]);
  assert.equal(lines.rows.length, 3);
  lines.givenErased("cart", "a").thenRows({ id: "ab/1", item: "oil" });
});

test("a view reads a type outside the module", () => {
  const deposit = { type: "MoneyDeposited", data: { amount_cents: 5 } } as const;
  kit.view("deposits").given("account", "a-1", [deposit, deposit]).thenRows({ id: "a-1", cents: 10 });
});

test("a publication gets the state after each event", () => {
  const orders = kit
    .publication("orders")
    .given("cart", "empty", [{ type: "Ordered" }])
    .given("cart", "c", [added("tea"), { type: "Ordered" }, added("late")])
    .givenErased("cart", "c");
  orders.thenPublished({ type: "cart.ordered", data: { items: ["tea"] } }, { type: "cart.erased", data: { id: "c" } });
  fails(() => orders.thenPublished());
});

test("a price is a multiple of a cent", () => {
  const schema = { type: "object", properties: { price: { multipleOf: 0.01 } } } as const;
  const priced = defineAggregate({ initial: {}, commands: { Price: { schema, decide: () => [] } }, events: {} });
  const item = () => testkit({ api: 3, aggregates: { priced } }).aggregate("priced");
  for (const price of [19.99, 0.07]) item().when("Price", { price }).thenEvents();
  item().when("Price", { price: 19.991 }).thenInvalid("/price");
});
