import assert from "node:assert/strict";
import { test } from "node:test";

import { type Metadata, defineAggregate, defineModule, defineTransaction } from "phalanx-sdk";
import { testkit, world } from "phalanx-sdk/testing";
import { z } from "zod";

const Seen = z.object({ seen: z.string() });
const shown = (metadata: Metadata) => Object.entries(metadata).map((pair) => pair.join("=")).join();

/** An aggregate that stores the metadata that it gets, and sends the given effects. */
const witness = defineAggregate({
  initial: { seen: "" },
  commands: {
    See: { internal: false, decide: (_state, _body, { metadata }) => [{ type: "Seen", data: { seen: shown(metadata) } }] },
    Copy: { decide: (_state, _body, context) => [{ type: "Seen", data: { seen: JSON.stringify({ ...context }) } }] },
    Send: { schema: z.object({ effects: z.any() }), decide: (_state, data) => [{ type: "Sent", data }] },
  },
  events: {
    Seen: { schema: Seen, evolve: (_state, data) => data },
    Sent: {
      schema: z.object({ effects: z.any() }),
      evolve: (state) => state,
      effects: (_state, { effects }, { metadata }) => (metadata.mute ? [] : (effects as [])),
    },
  },
});
const Both = defineTransaction({ own: witness, other: witness }, {
  participants: () => [{ type: "own", id: "p!a" }, { type: "other", id: "p!a" }],
  decide: () => [{ send: "own", id: "p!a", command: "See" }, { send: "other", id: "p!a", command: "See" }],
});
/** A part of a contract, with any data. */
const part = (module: string, kind: string, subject: string, member: string) => ({ module, kind, subject, member, forms: [{ version: 1, schema: {} }] });
const first = defineModule({
  api: 3,
  exports: "all",
  imports: [part("second", "command", "other", "See")] as unknown as [],
  aggregates: { own: witness },
  transactions: { Both: Both as never },
  inboxes: { hook: { id: (body) => body.id, map: (body) => [{ send: "own", id: "a", command: "See", metadata: body.metadata }] } },
  views: { reasons: { key: "id", columns: { id: "text", seen: "text" }, on: { own: { Seen: (_data, meta, rows) => rows.put({ id: meta.id, seen: shown(meta.metadata) }) } } } },
});
const second = defineModule({
  api: 3,
  exports: "all",
  imports: [part("first", "event", "own", "Seen")] as unknown as [],
  aggregates: { other: witness },
  views: { spy: { key: "id", columns: { id: "text", seen: "text" }, on: { own: { Seen: (_data: unknown, meta: any, rows: any) => rows.put({ id: meta.id, seen: shown(meta.metadata) }) } } as never } },
});
const metadata = { reason: "refund", device: "ios" };
const SHOWN = "device=ios,reason=refund";

test("decide, effects and views get the metadata, and a copy of the context does not", () => {
  const fresh = testkit(first).aggregate("own");
  fresh.when("See").thenState({ seen: "" });
  fresh.when("See", {}, { metadata }).thenState({ seen: SHOWN });
  assert.doesNotMatch(fresh.when("Copy", {}, { metadata }).state.seen, /metadata|refund/);
  fresh.when("Send", { effects: [{ send: "own", id: "b", command: "See" }] }, { metadata: { mute: "yes" } }).thenEffects();
  testkit(first).view("reasons").given("own", "a", [{ type: "Seen", data: { seen: "" } }], { metadata }).thenRows({ id: "a", seen: SHOWN });
});

test("the kit refuses what a node refuses", () => {
  const send = (given: unknown) => () => testkit(first).aggregate("own").when("See", {}, { metadata: given as Metadata });
  assert.doesNotThrow(send({ kk: "é".repeat(511) }));
  assert.throws(send({ kkk: "é".repeat(511) }), /more than 1024 bytes/);
  assert.throws(send({ Reason: "a" }), /1 to 16 characters/);
  assert.throws(send({ a: "\u0085" }), /control character/);
  assert.throws(send({ a: 1 }), /must be a string/);
  assert.throws(send(Object.fromEntries(Array.from({ length: 17 }, (_, at) => [at, ""]))), /more than 16 keys/);
});

test("effects, timers and views keep the metadata within its module", () => {
  const all = world(first, second);
  const effects = [
    { send: "own", id: "b", command: "See" },
    { send: "other", id: "b", command: "See", done: { command: "See" } },
    { transaction: "Both" },
  ];
  all.send("own", "p!sender", "Send", { effects }, { metadata });
  all.send("own", "timed", "Send", { effects: [{ timer: "later", at: 1000, command: "See" }] }, { metadata });
  all.advance(1000);
  for (const id of ["b", "p!a", "p!sender", "timed"]) assert.equal(all.state("own", id).seen, SHOWN, id);
  for (const id of ["b", "p!a"]) assert.deepEqual(all.events("other", id), [{ type: "Seen", data: { seen: "" } }], id);
  assert.deepEqual(new Set(all.view("spy").rows.map((it) => it.seen)), new Set([""]));
  all.transact("Both", {} as never, { metadata });
  assert.equal(all.state("other", "p!a").seen, SHOWN);
});

test("an inbox gives its commands metadata, and refuses an event that breaks a limit", () => {
  const all = world(first, second);
  all.receive("hook", { id: 1, metadata });
  assert.equal(all.state("own", "a").seen, SHOWN);
  all.receive("hook", { id: 2, metadata: { reason: "x".repeat(1024) } }).thenInvalid("");
});
