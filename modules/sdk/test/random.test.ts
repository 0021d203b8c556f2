import assert from "node:assert/strict";
import { test } from "node:test";

import { type Random, defineAggregate, defineModule, defineTransaction } from "phalanx-sdk";
import { testkit, world } from "phalanx-sdk/testing";
import { z } from "zod";

let kept: Random | undefined;
const Token = z.object({ id: z.string(), secret: z.string() });
const token = defineAggregate({
  initial: { id: "", secret: "" },
  commands: {
    Issue: {
      schema: z.object({ bytes: z.number() }),
      decide: (_state, { bytes }, { uuid, randomHex }) => [{ type: "Issued", data: { id: uuid(), secret: randomHex(bytes) } }],
    },
    Set: { schema: Token, decide: (_state, data) => [{ type: "Issued", data }] },
    Keep: {
      decide(_state, _body, context) {
        kept = context;
        return [{ type: "Kept" }];
      },
    },
  },
  events: {
    Issued: { schema: Token, evolve: (_state, data) => data },
    Kept: { evolve: (state) => ({ ...state, id: kept!.uuid() }) },
  },
});
const Rotate = defineTransaction({ token }, {
  participants: () => [{ type: "token", id: "a" }],
  decide: (_states, _body, context) => [{ send: "token", id: "a", command: "Set", body: { id: context.uuid(), secret: context.randomHex(2) } }],
});
const tokens = defineModule({ api: 3, aggregates: { token }, transactions: { Rotate } });
const fresh = testkit(tokens).aggregate("token");

test("values are random unless a test fixes them", () => {
  fresh.when("Issue", { bytes: 1 }, { uuid: "u", randomHex: "ff" }).thenState({ id: "u", secret: "ff" });
  const { state } = fresh.when("Issue", { bytes: 16 });
  assert.match(state.id, /^[\da-f]{8}-[\da-f]{4}-4[\da-f]{3}-[89ab][\da-f]{3}-[\da-f]{12}$/);
  assert.match(state.secret, /^[\da-f]{32}$/);
  assert.notEqual(fresh.when("Issue", { bytes: 16 }).state.id, state.id);
});

test("a world fixes them for commands and transactions", () => {
  let count = 0;
  const site = world(tokens).random({ uuid: () => `u-${++count}`, randomHex: (bytes) => "ab".repeat(bytes) });
  site.send("token", "a", "Issue", { bytes: 1 }).thenEvents({ type: "Issued", data: { id: "u-1", secret: "ab" } });
  site.transact("Rotate").thenEvents({ type: "Issued", data: { id: "u-2", secret: "abab" } });
});

test("a bad length and a use outside `decide` throw", () => {
  for (const bytes of [0, 1.5, 1025]) assert.throws(() => fresh.when("Issue", { bytes }), /from 1 to 1024/);
  assert.throws(() => fresh.when("Keep"), /only in `decide`/);
});
