import assert from "node:assert/strict";
import { test } from "node:test";

import { defineAggregate, defineModule, defineTransaction } from "phalanx-sdk";
import { testkit, world } from "phalanx-sdk/testing";
import { z } from "zod";

const names = z.object({ names: z.array(z.string()) });
const reason = z.object({ reason: z.string() });
const user = defineAggregate({
  state: names,
  initial: { names: [] },
  unique: { name: (state) => state.names, id: (_, id) => id.toLowerCase() },
  rejections: { "value-taken": reason },
  commands: {
    Name: { schema: names, decide: (_, data) => [{ type: "Named", data }] },
    Share: { decide: () => [{ type: "Shared" }] },
    Note: { internal: true, schema: reason, decide: (_, body) => [{ type: "Named", data: { names: [body.reason] } }] },
    Refuse: { decide: () => ({ rejection: "value-taken", reason: "own" }) },
  },
  events: {
    Named: { schema: names, evolve: (_, data) => data },
    Shared: {
      evolve: (state) => state,
      effects: (body) => [{ send: "user", id: "b", command: "Name", body, rejected: { command: "Note", field: "reason" } }],
    },
  },
  erase: () => [],
});
const Rename = defineTransaction({ user }, {
  schema: z.object({ steps: z.array(z.tuple([z.string(), z.string()])) }),
  participants: () => [{ type: "user", id: "a" }, { type: "user", id: "b" }],
  decide: (_, { steps }) => steps.map(([id, name]) => ({ send: "user" as const, id, command: "Name" as const, body: { names: [name] } })),
});
const users = defineModule({
  api: 3,
  aggregates: { user, admin: user },
  transactions: { Rename },
  inboxes: { crm: { id: () => 1, map: () => [{ send: "user", id: "c", command: "Name", body: { names: ["ada"] }, retryable: ["value-taken"] }] } },
});

// @ts-expect-error Unique values must be strings.
defineAggregate({ initial: { count: 0 }, unique: { count: (state) => state.count } });

function adaAndBob() {
  const site = world(users).oneShard();
  site.send("user", "a", "Name", { names: ["ada", "ada"] });
  site.send("user", "b", "Name", { names: ["bob"] });
  return site;
}

test("a value is taken until its holder loses it or is erased", () => {
  const site = adaAndBob();
  const refused = site.send("user", "c", "Name", { names: ["cy", "ada"] }).thenRejected("value-taken", { unique: "name" });
  // @ts-expect-error No function has this name.
  assert.throws(() => refused.thenRejected("value-taken", { unique: "email" }));
  assert.deepEqual(site.events("user", "c"), []);
  site.send("user", "A", "Share").thenRejected("value-taken", { unique: "id" });
  site.send("user", "a", "Refuse").thenRejected("value-taken", { reason: "own" });
  site.send("admin", "c", "Name", { names: ["ada"] });
  site.send("user", "a", "Name", { names: ["cy"] });
  site.erase("user", "b");
  site.send("user", "c", "Name", { names: ["ada", "bob"] }).thenAccepted();
});

test("the holder follows changes, swaps and erasures", () => {
  const site = adaAndBob();
  const holders = () => ["ada", "bob", "Ada"].map((name) => site.holder("user", "name", name));
  assert.deepEqual(holders(), ["a", "b", undefined]);
  assert.equal(site.holder("user", "id", "ada"), undefined);
  assert.equal(site.holder("admin", "name", "ada"), undefined);
  site.transact("Rename", { steps: [["a", "bob"], ["b", "ada"]] });
  assert.deepEqual(holders(), ["b", "a", undefined]);
  site.send("user", "a", "Name", { names: ["Ada"] });
  site.erase("user", "b");
  assert.deepEqual(holders(), [undefined, undefined, "a"]);
  // @ts-expect-error No function has this name.
  assert.throws(() => site.holder("user", "email", "ada"), /user has no unique function `email`/);
  // @ts-expect-error A value is a string.
  assert.throws(() => site.holder("user", "name", 7), /a unique value is a string/);
});

test("null and undefined in a list are ignored, and do not count towards the limit", () => {
  const sparse = defineAggregate({
    state: names,
    initial: { names: [] },
    unique: { name: (state) => [null, ...state.names, undefined] },
    commands: { Name: { schema: names, decide: (_, data) => [{ type: "Named", data }] } },
    events: { Named: { schema: names, evolve: (_, data) => data } },
  });
  const site = world(defineModule({ api: 3, aggregates: { user: sparse } }));
  site.send("user", "a", "Name", { names: [..."abcdefghijklmnop"] }).thenAccepted();
  site.send("user", "b", "Name", { names: [] }).thenAccepted();
  site.send("user", "b", "Name", { names: ["p"] }).thenRejected("value-taken");
});

test("a transaction is judged by its resulting states", () => {
  const site = adaAndBob();
  site.send("user", "c", "Name", { names: ["cy"] });
  site.transact("Rename", { steps: [["a", "new"], ["b", "new"]] }).thenRejected("value-taken");
  site.transact("Rename", { steps: [["a", "cy"], ["a", "bob"], ["b", "ada"]] }).thenAccepted();
  for (const name of ["ada", "bob", "cy"]) site.send("user", "d", "Name", { names: [name] }).thenRejected("value-taken");
});

test("effects and inboxes are rejected too", () => {
  const site = adaAndBob();
  site.receive("crm", {}).thenRejected("retryable-rejection", { rejection: "value-taken" });
  site.send("user", "a", "Share");
  assert.deepEqual(site.state("user", "a"), { names: ["value-taken"] });
  site.receive("crm", {}).thenAccepted();
});

test("a function must succeed on the resulting state only", () => {
  const nameWith = (name: unknown) =>
    testkit({ api: 3, aggregates: { user: { ...user, unique: { name } } } }).aggregate("user").given({ type: "Shared" }).when("Name", { names: ["ada"] });
  nameWith((state: any) => state.names[0].toLowerCase());
  nameWith(() => undefined);
  assert.throws(() => nameWith("name"), /unique.name must be a function/);
  assert.throws(() => nameWith(() => 7), /returned a number \(in `unique` of user.name\)/);
  assert.throws(() => nameWith(() => [null, true]), /each value must be a string/);
  assert.throws(() => nameWith(() => Array.from({ length: 17 }, String)), /the limit is 16/);
  assert.throws(() => nameWith(() => String(Date.now())), /not available here/);
});
