import assert from "node:assert/strict";
import { test } from "node:test";

import { type Effect, type Transact, defineAggregate, defineModule, defineTransaction } from "phalanx-sdk";
import { testkit, world } from "phalanx-sdk/testing";
import { z } from "zod";

const seat = defineAggregate({
  initial: { isTaken: false },
  rejections: { taken: {} },
  commands: { Take: { decide: ({ isTaken }) => (isTaken ? { rejection: "taken" } : [{ type: "Taken" }]) }, Free: { decide: () => [{ type: "Freed" }] } },
  events: { Taken: { evolve: () => ({ isTaken: true }) }, Freed: { evolve: () => ({ isTaken: false }) } },
  erase: () => [],
});

const Seats = z.object({ seats: z.array(z.string()) });
const TakeAll = defineTransaction({ seat }, {
  schema: Seats,
  participants: ({ seats }) => seats.map((id) => ({ type: "seat" as const, id })),
  decide: (_states, { seats }) => seats.map((id) => ({ send: "seat" as const, id, command: "Take" as const })),
});

const End = z.object({ code: z.string() });
const order = defineAggregate({
  initial: { code: "" },
  commands: {
    Place: { schema: Seats, decide: (_state, data) => [{ type: "Placed", data }] },
    Plan: { schema: Seats, decide: (_state, data) => [{ type: "Planned", data }] },
    End: { internal: false, schema: End, decide: (_state, data) => [{ type: "Ended", data }] },
  },
  events: {
    Placed: {
      schema: Seats,
      evolve: (state) => state,
      effects: (_state, body) => [
        { transaction: "TakeAll", body, done: { command: "End", body: { code: "done" } }, rejected: { command: "End", field: "code" } } satisfies Transact<typeof TakeAll>,
      ],
    },
    Planned: { schema: Seats, evolve: (state) => state, effects: (_state, body) => [{ timer: "take", cron: "* * * * *", transaction: "TakeAll", body }] },
    Ended: { schema: End, evolve: (_state, data) => data, effects: () => [{ cancel: "take" }] },
  },
});

const hall = defineModule({
  api: 3,
  aggregates: { seat, order },
  transactions: { TakeAll },
  inboxes: { shop: { id: (it) => it.id, map: ({ seats, retryable = [] }) => [{ transaction: "TakeAll", body: { seats }, retryable }] } },
});

// @ts-expect-error The body is checked.
export const misspelt = { transaction: "TakeAll", body: { seat: "1" } } satisfies Transact<typeof TakeAll>;

test("an effect's transaction replies with its outcome", () => {
  const it = world(hall).oneShard();
  const place = (id: string, seats: string[]): string => {
    it.send("order", id, "Place", { seats });
    return it.state("order", id).code;
  };
  assert.equal(place("a", ["1", "2"]), "done");
  assert.equal(place("b", ["3", "2"]), "taken");
  it.erase("seat", "1");
  assert.equal(place("c", ["3", "1"]), "aggregate-erased");
  assert.deepEqual(it.events("seat", "3"), []);
});

test("a timer's transaction repeats until it is cancelled, and stays in its owner's partition", () => {
  const it = world(hall);
  it.send("order", "p!a", "Plan", { seats: ["p!1"] });
  for (let round = 0; round < 2; round++) {
    assert.ok(it.advance(60_000).state("seat", "p!1").isTaken);
    it.send("seat", "p!1", "Free");
  }
  it.send("order", "p!a", "End", { code: "" });
  assert.ok(!it.advance(60_000).state("seat", "p!1").isTaken);
  it.send("order", "q!a", "Plan", { seats: ["p!1"] });
  assert.throws(() => it.advance(60_000), /order\/q!a, seat\/p!1 share no partition/);
});

test("an inbox's transaction has one outcome, unless its rejection is retryable", () => {
  const it = world(hall);
  const seats = ["1", "2"];
  it.receive("shop", { id: 1, seats }).thenRejected("cross-partition");
  it.oneShard().receive("shop", { id: 1, seats }).thenEvents({ type: "Taken" }, { type: "Taken" });
  it.receive("shop", { id: 2, seats }).thenRejected("taken");
  it.receive("shop", { id: 3, seats, retryable: ["taken"] }).thenRejected("retryable-rejection");
  for (const id of seats) it.send("seat", id, "Free");
  it.receive("shop", { id: 1, seats }).thenEvents();
  it.receive("shop", { id: 1, seats: ["3"] }).thenRejected("event-conflict");
  it.receive("shop", { id: 2, seats }).thenRejected("taken");
  assert.equal(it.receive("shop", { id: 3, seats }).events.length, 2);
});

test("effects show transactions as they were written", () => {
  const body = { seats: ["1"] };
  const given = testkit(hall).aggregate("order");
  given.when("Plan", body).thenEffects({ timer: "take", cron: "* * * * *", transaction: "TakeAll", body });
  const effects: readonly Effect[] = given.when("Place", body).effects;
  assert.deepEqual(effects, [{ transaction: "TakeAll", body, done: { command: "End", body: { code: "done" } }, rejected: { command: "End", field: "code" } }]);
  assert.throws(() => given.when("Place", body).thenEffects({ send: "seat", id: "1", command: "transaction:TakeAll" }), /not with `command`/);
});
