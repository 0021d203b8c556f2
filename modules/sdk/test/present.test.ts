import assert from "node:assert/strict";
import { test } from "node:test";

import { defineAggregate, defineModule } from "phalanx-sdk";
import { testkit, world } from "phalanx-sdk/testing";
import { z } from "zod";

const initial = { balance: 5, risk: 3 };
const presented = z.object({ balance: z.number(), risk: z.number().optional(), side: z.enum(["own", "other"]) });
const events = { Touched: { evolve: () => initial } };
const wallet = defineAggregate({
  initial,
  present: (state, caller) => ({
    balance: state.balance,
    risk: caller.roles.includes("support") ? state.risk : undefined,
    side: caller.principal === caller.id ? "own" : "other",
  }),
  presented,
  events,
});
const wallets = defineModule({ api: 2, aggregates: { wallet } });
const shownBy = (parts: object): unknown => testkit({ api: 2, aggregates: { t: { initial, ...parts } } }).aggregate("t").presented();

// @ts-expect-error The result does not fit `presented`.
defineAggregate({ initial, events, presented, present: (state) => ({ balance: String(state.balance), side: "own" }) });
defineAggregate({ initial, events, present: (state, { claims }) => (claims.tenant?.includes("acme") ? state : null) });

test("both kits present a state by caller", () => {
  testkit(wallets)
    .aggregate("wallet", "ada")
    .thenPresented({ balance: 5, side: "other" })
    .thenPresented({ balance: 5, side: "own" }, { principal: "ada" })
    .thenState(initial);
  assert.deepEqual(world(wallets).presented("wallet", "ada", { roles: ["support"] }), { ...initial, side: "other" });
  assert.deepEqual(shownBy({}), initial);
});

test("the result passes through `presented`", () => {
  assert.deepEqual(shownBy({ present: () => initial, presented: z.object({ balance: z.number() }) }), { balance: 5 });
  assert.throws(() => shownBy({ present: () => initial, presented: { additionalProperties: false } }), /violates its schema/);
});

test("a missing or impure `present` throws", () => {
  for (const parts of [{ presented }, { present: undefined }]) assert.throws(() => shownBy(parts), /present must be a function/);
  assert.throws(() => shownBy({ present() {} }), /returned undefined/);
  assert.throws(() => shownBy({ present: () => Date.now() }), /not available here/);
});
