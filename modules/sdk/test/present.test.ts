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
const wallets = defineModule({ api: 3, aggregates: { wallet } });
const shownBy = (parts: object): unknown => testkit({ api: 3, aggregates: { t: { initial, ...parts } } }).aggregate("t").presented();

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
  assert.throws(() => shownBy({ present: () => initial, presented: { required: ["side"] } }), /violates its schema/);
});

test("a missing or impure `present` throws", () => {
  for (const parts of [{ presented }, { present: undefined }]) assert.throws(() => shownBy(parts), /present must be a function/);
  assert.throws(() => shownBy({ presented, present() {} }), /returned undefined/);
  assert.throws(() => shownBy({ presented, present: () => Date.now() }), /not available here/);
});

test("a plain schema drops the fields that it does not declare", () => {
  const shown = { balance: 5 };
  const part = { type: "object", properties: { balance: { type: "integer" } } };
  const withRisk = (balance: number) => ({ properties: { balance: { const: balance }, risk: {} } });
  const cases: [object, unknown, unknown][] = [
    [part, { ...initial, constructor: 1, ["__proto__"]: 1 }, shown],
    [{ ...part, additionalProperties: false }, initial, shown],
    [{ ...part, additionalProperties: true }, initial, initial],
    [{ allOf: [part], unevaluatedProperties: true }, initial, initial],
    [{}, initial, initial],
    [{ type: "object" }, initial, {}],
    [{ type: "object", const: initial }, initial, initial],
    [{ required: ["balance"] }, initial, shown],
    [{ additionalProperties: part }, { a: initial }, { a: shown }],
    [{ patternProperties: { "^a": part } }, { a: initial, b: 1 }, { a: shown }],
    [{ prefixItems: [true], items: part }, [initial, initial], [initial, shown]],
    [{ $ref: "#/$defs/a~1b%20c", $defs: { "a/b c": part } }, initial, shown],
    [{ properties: { next: { $ref: "#" } } }, { next: { next: initial, risk: 1 } }, { next: { next: {} } }],
    [{ allOf: [part, { properties: { risk: {} } }] }, { ...initial, pin: 1 }, initial],
    [{ items: { anyOf: [{ type: "null" }, part] } }, [null, initial], [null, shown]],
    [{ anyOf: [part, withRisk(5)] }, initial, initial],
    [{ oneOf: [withRisk(6), part] }, initial, shown],
    [{ anyOf: [{ additionalProperties: { type: "string" } }, part] }, initial, shown],
    [{ if: withRisk(6), then: withRisk(6), else: part }, initial, shown],
    [{ dependentSchemas: { balance: part, pin: withRisk(5) } }, initial, shown],
  ];
  for (const [schema, result, expected] of cases) {
    assert.deepEqual(shownBy({ present: () => result, presented: schema }), expected, JSON.stringify(schema));
  }
  for (const schema of [{ $ref: "#anchor" }, { $dynamicRef: "#" }, { items: { $id: "inner", items: { $ref: "#" } } }]) {
    assert.throws(() => shownBy({ present: () => initial, presented: schema }), /may only use local references/);
  }
});
