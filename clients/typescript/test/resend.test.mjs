import assert from "node:assert/strict";
import { test } from "node:test";
import { fakeClient, problem } from "./fake.mjs";

const DEPOSIT = { type: "account", id: "a", command: "Deposit" };
const WRITES = {
  command: (db, options) => db.aggregate("account", "a").send("Deposit", {}, options).catch((error) => error),
  transaction: (db, options) => db.transaction([DEPOSIT], options).catch((error) => error),
  batch: (db, { key, resend }) => db.batch([{ ...DEPOSIT, key }], { resend }).then(([result]) => result.error ?? result),
};
const lost = () => Promise.reject(new Error("reset"));

for (const [kind, write] of Object.entries(WRITES)) {
  test(`a ${kind} stays in doubt when it is sent again`, async () => {
    let answer = lost;
    const db = fakeClient(() => answer());
    assert.equal((await write(db, { key: "k" })).name, "UnknownOutcomeError");

    answer = () => problem(503, "no-leader");
    assert.equal((await write(db, { key: "k" })).name, "UnknownOutcomeError");
    assert.equal((await write(db, {})).name, "NotAppliedError");

    answer = () => problem(403, "forbidden");
    assert.equal((await write(db, { key: "k" })).name, "UnknownOutcomeError");
    assert.equal((await write(db, { key: "of-another-process", resend: true })).name, "UnknownOutcomeError");

    answer = () => problem(422, "command-rejected");
    assert.equal((await write(db, { key: "k" })).uncertain, true);
    assert.equal((await write(db, { key: "new" })).uncertain, false);
  });

  test(`a ${kind} with the caller's key may be stored by another process`, async () => {
    let answer;
    const db = fakeClient(() => answer());
    for (const [status, code, name, namesEarlierCall] of [
      [503, "no-leader", "UnknownOutcomeError", false],
      [401, "unauthenticated", "NotAppliedError", true],
      [403, "forbidden", "NotAppliedError", true],
      [400, "malformed-body", "NotAppliedError", false],
      [412, "sequence-mismatch", "NotAppliedError", false],
    ]) {
      answer = () => problem(status, code);
      const error = await write(db, { key: "k" });
      assert.deepEqual([error.name, error.message.includes("earlier call")], [name, namesEarlierCall], code);
      assert.doesNotMatch((await write(db, {})).message, /earlier call|unknown/);
    }
    answer = () => problem(422, "command-rejected");
    assert.equal((await write(db, { key: "k" })).uncertain, false);
  });
}

test("a skipped command with the caller's key is unknown only behind a transient failure", async () => {
  const skipped = { status: 424, body: { code: "skipped", detail: "", outcome: "not_applied", retryable: true } };
  for (const [status, code, expected] of [
    [503, "no-leader", ["unknown", "unknown"]],
    [422, "command-rejected", ["rejected", "not_applied"]],
  ]) {
    const db = fakeClient(async () => Response.json({ results: [{ status, body: await problem(status, code).json() }, skipped] }));
    const results = await db.batch(["k0", "k1"].map((key) => ({ ...DEPOSIT, key })));
    assert.deepEqual(results.map((result) => result.status), expected);
  }
});

test("a resend needs its keys", async () => {
  for (const write of Object.values(WRITES)) {
    assert.ok((await write(fakeClient(lost), { resend: true }).catch((error) => error)) instanceof TypeError);
  }
});

test("only the latest keys in doubt are remembered", async () => {
  let answer = lost;
  const db = fakeClient(() => answer());
  await db.batch(Array.from({ length: 10_001 }, (_, index) => ({ ...DEPOSIT, key: `k${index}` })));
  answer = () => problem(403, "forbidden");
  const results = await db.batch(["k0", "k1"].map((key) => ({ ...DEPOSIT, key })));
  assert.deepEqual(results.map((result) => result.status), ["not_applied", "unknown"]);
});
