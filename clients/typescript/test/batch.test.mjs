import assert from "node:assert/strict";
import { test } from "node:test";
import { STORED, fakeClient } from "./fake.mjs";

const committed = { status: 200, body: { position: "0:7", results: [STORED] }, replayed: false };
const failed = (status, code, members) => ({ status, body: { code, detail: "", outcome: "not_applied", retryable: status !== 422, ...members } });
const skipped = (...indices) => failed(424, "skipped", { blocked_by: indices });

test("a skipped transaction is resent under its key only if all that blocked it are", async () => {
  const sent = [];
  const answers = [
    [committed, failed(422, "command-rejected", { rejection: "no" }), failed(503, "overloaded"), skipped(2), skipped(1, 3), skipped(4)],
    [failed(504, "outcome-unknown", { outcome: "unknown" }), skipped(0)],
    [{ ...committed, replayed: true }, committed],
  ];
  const answer = (_, { body }) => Response.json({ results: answers[sent.push(JSON.parse(body).transactions) - 1] });
  const db = fakeClient(answer, { retryForMs: 60_000 });
  const results = await db.batchTransactions([0, 1, 2, 3, 4, 5].map((n) => ({ name: "Move", body: { n } })));
  assert.deepEqual(results.map(({ status }) => status), ["accepted", "rejected", "accepted", "accepted", "not_applied", "not_applied"]);
  assert.deepEqual(sent[0], results.map(({ key }, n) => ({ name: "Move", idempotency_key: key, body: { n } })));
  assert.deepEqual(sent.slice(1), [sent[0].slice(2, 4), sent[0].slice(2, 4)]);
  assert.deepEqual([results[2].replayed, results[2].results[0].version], [true, "1@0"]);
});

test("a batch of transactions whose reply is lost has unknown outcomes", async () => {
  const db = fakeClient(() => Promise.reject(new TypeError("reset")));
  const [result] = await db.batchTransactions([{ name: "Move", key: "k" }]);
  assert.deepEqual([result.status, result.key], ["unknown", "k"]);
  await assert.rejects(db.batchTransactions([{ name: "Move" }], { resend: true }), TypeError);
});
