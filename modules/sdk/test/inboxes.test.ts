// What an inbox does with an event that comes early, and with an id that it knows.

import assert from "node:assert/strict";
import { test } from "node:test";

import { world } from "phalanx-sdk/testing";

const schema = { type: "object" };
const refund = ({ cents }: any) => ({ send: "charge", id: "a", command: "Refund", body: { cents } });
const forms = [refund, (body: object) => ({ transaction: "Undo", body })];

function charges(api: number, mapped: (body: any) => object): any {
  const charge = {
    initial: { cents: 0 },
    rejections: { "too-much": schema },
    commands: {
      Record: { decide: () => [{ type: "Changed", data: { cents: 100 } }] },
      Refund: { schema, decide: (state: any, { cents }: any) => (cents > state.cents ? { rejection: "too-much" } : [{ type: "Changed", data: { cents: -cents } }]) },
    },
    events: { Changed: { schema, evolve: (state: any, { cents }: any) => ({ cents: state.cents + cents }) } },
  };
  const Undo = { schema, participants: () => [{ type: "charge", id: "a" }], decide: (_states: unknown, body: object) => [refund(body)] };
  return world({ api, aggregates: { charge }, transactions: { Undo }, inboxes: { hook: { id: (it: any) => it.id, map: (it: any) => [mapped(it)] } } });
}

test("a mapping fails unless it says which rejections are retryable", () => {
  for (const form of forms) {
    assert.throws(() => charges(3, form).receive("hook", { id: 1, cents: 30 }), /needs `retryable`/);
    charges(3, (it) => ({ ...form(it), retryable: [] })).receive("hook", { id: 1, cents: 30 }).thenRejected("too-much");
  }
});

test("an older module retries only the rejections of an aggregate without events", () => {
  for (const form of forms) {
    const it = charges(2, form);
    it.receive("hook", { id: 1, cents: 30 }).thenRejected("retryable-rejection");
    it.send("charge", "a", "Record");
    it.receive("hook", { id: 1, cents: 30 }).thenAccepted();
    it.receive("hook", { id: 2, cents: 90 }).thenRejected("too-much");
  }
});

test("other data under a known id conflicts, but a repeat from another principal does not", () => {
  for (const form of forms) {
    const it = charges(3, (body) => ({ ...form(body), retryable: [] }));
    it.send("charge", "a", "Record");
    it.receive("hook", { id: 1, cents: 30 }).thenAccepted();
    it.receive("hook", { id: 1, cents: 30 }, {}, { principal: "clerk" }).thenAccepted();
    it.receive("hook", { id: 1, cents: 40 }).thenRejected("event-conflict");
    assert.equal(it.state("charge", "a").cents, 70);
  }
});
