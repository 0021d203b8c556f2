// Failures that need options or callbacks which the conformance suite does not have.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { connect } from "../../dist/index.js";
import { TIMEOUT_MS, startNode, until } from "./harness.mjs";

const tokenOf = (name) => name.padEnd(40, "-");
const deposit = (id, amount_cents, more) => ({ type: "account", id, command: "Deposit", body: { amount_cents }, ...more });

function memoryStore() {
  const commands = new Map();
  return {
    load: async () => structuredClone([...commands.values()]),
    append: async (command) => void commands.set(command.entryId, command),
    update: async (changed) => changed.forEach((command) => commands.has(command.entryId) && commands.set(command.entryId, command)),
    remove: async (entryIds) => entryIds.forEach((entryId) => commands.delete(entryId)),
  };
}

test("with a node", { timeout: TIMEOUT_MS }, async (suite) => {
  const directory = mkdtempSync(join(tmpdir(), "phalanx-policy-"));
  suite.after(() => rmSync(directory, { recursive: true }));
  const block = (name) => `[[tokens]]\nname = "${name}"\nsha256 = "${createHash("sha256").update(tokenOf(name)).digest("hex")}"\nroles = ["all"]\n`;
  writeFileSync(join(directory, "policy.toml"), `[roles.all]\nallow = ["*"]\n${block("ada")}${block("grace")}`);
  const urls = await startNode(suite, {
    AUTH__POLICY_FILE: join(directory, "policy.toml"),
    CLUSTER__SHARDS: "1",
    HTTP__MAX_BODY_BYTES: "4096",
  });
  const errors = [];
  const client = (token = tokenOf("ada")) => connect({ urls, token, maxBackoffMs: 50, onError: (error) => errors.push(error) });
  const db = client();
  const open = (id) => db.aggregate("account", id).send("OpenAccount", { owner: "ada", currency: "EUR" });
  const balanceOf = async (id) => (await db.aggregate("account", id).read()).state.balance_cents;

  async function subscribe(name) {
    const headers = { Authorization: `Bearer ${tokenOf("ada")}`, "Content-Type": "application/json" };
    const reply = await fetch(`${urls}/v1/subscriptions/${name}`, { method: "PUT", headers, body: '{"publication": "payments"}' });
    assert.equal(reply.status, 201);
    return async () => (await fetch(`${urls}/v1/subscriptions/${name}`, { headers })).json();
  }

  function work(t, name, handler, options) {
    const stopping = new AbortController();
    const working = db.subscription(name).work(handler, { ...options, signal: stopping.signal });
    t.after(() => (stopping.abort(), working));
  }

  await suite.test("a handler that always throws is reported, and the rest of its batch gets through", async (t) => {
    const status = await subscribe("poisoned");
    for (const id of ["bad", "good"]) await open(id);
    await db.batch([deposit("bad", 1), deposit("bad", 2), deposit("good", 3)]);
    const seen = new Set();
    const handler = ({ subject, data }) => {
      seen.add(data.amount_cents);
      if (subject === "bad") throw new Error("a bug");
    };
    work(t, "poisoned", handler, { leaseMs: 1000 });
    await until("the batch is leased", () => seen.has(3));
    await db.batch([deposit("good", 4)]);
    await until("the next event of the good aggregate is handled", () => seen.has(4));
    await until("the node parks the bad aggregate", async () => (await status()).parked === 1);
    assert(!seen.has(2));
    assert.match(errors.find((error) => error.code === "handler-failed").message, /account\/bad.*a bug/);
  });

  await suite.test("a handler that hangs loses its lease, and that is reported", async (t) => {
    await subscribe("hanging");
    await open("slow");
    await db.batch([deposit("slow", 1)]);
    let calls = 0;
    const handler = (_, { signal }) => ++calls === 1 && new Promise((_resolve, reject) => signal.addEventListener("abort", reject));
    work(t, "hanging", handler, { leaseMs: 3000, handlerTimeoutMs: 50 });
    await until("the event comes again", () => calls === 2);
    assert(errors.some((error) => error.code === "lease-ended" && /still busy/.test(error.message)));
  });

  await suite.test("a queue sends nothing with another user's token", async () => {
    await open("own");
    let token = tokenOf("grace");
    const queue = client(() => token).queue({ principal: "ada", store: memoryStore(), autoFlush: false });
    await queue.add(deposit("own", 5));
    await assert.rejects(queue.flush(), { code: "wrong-principal" });
    assert.equal(await balanceOf("own"), 0);
    token = tokenOf("ada");
    await queue.flush();
    assert.equal(await balanceOf("own"), 5);
  });

  await suite.test("a queue finds the command for which a node refuses a whole batch", async () => {
    await open("many");
    const queue = db.queue({ principal: "ada", store: memoryStore(), autoFlush: false });
    const failure = async () => {
      await queue.flush();
      const [first, ...later] = await queue.entries();
      assert(later.every(({ status }) => status === "held"));
      await queue.resolve(first, "continue");
      return [first.status, first.problem.code, first.uncertain, await balanceOf("many")];
    };
    for (let count = 0; count < 40; count++) await queue.add(deposit("many", 1));
    await queue.add(deposit("many", 100, { body: { amount_cents: 100, reference: "x".repeat(5000) } }));
    await queue.add(deposit("many", 1));
    await queue.add(deposit("many", 100, { ifMatch: "42@3000000000" }));
    await queue.add(deposit("many", 1));
    assert.deepEqual(await failure(), ["failed", "content-too-large", false, 40]);
    // The first flush already sent this command, and the queue's store does not record that outcome.
    assert.deepEqual(await failure(), ["failed", "position-unknown", true, 41]);
    await queue.flush();
    assert.equal(await balanceOf("many"), 42);
  });

  await suite.test("a live query's snapshot tells a bad token from a permanent failure", async (t) => {
    let token = tokenOf("expired");
    const live = client(() => token).view("accounts").live({ id: "own" });
    const missing = db.view("missing").live();
    for (const query of [live, missing]) t.after(query.subscribe(() => {}));
    await until("the 401 shows", () => live.getSnapshot().error?.status === 401);
    assert.equal(live.getSnapshot().status, "reconnecting");
    token = tokenOf("ada");
    await until("it recovers", () => live.getSnapshot().status === "live" && live.getSnapshot().rows.length === 1);
    await until("the other fails", () => missing.getSnapshot().status === "failed");
    assert.equal(missing.getSnapshot().error.code, "unknown-view");
  });
});
