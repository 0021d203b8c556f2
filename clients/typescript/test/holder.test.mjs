import assert from "node:assert/strict";
import { test } from "node:test";
import { fakeClient, problem } from "./fake.mjs";

test("the value travels in the body, and a lookup is retried", async () => {
  const requests = [];
  const answer = (url, { method, body }) =>
    requests.push([method, url.pathname + url.search, body]) === 1 ? problem(503, "overloaded") : Response.json({ aggregate_id: "ada" });
  assert.equal(await fakeClient(answer, { retryForMs: 30_000 }).holder("user", "email", "a@x"), "ada");
  const sent = ["POST", "/v1/unique/user/email", '{"value":"a@x"}'];
  assert.deepEqual(requests, [sent, sent]);
});

test("only a free value is undefined", async () => {
  const ask = (status, code) => fakeClient(() => problem(status, code)).holder("user", "email", "a@x");
  assert.equal(await ask(404, "aggregate-not-found"), undefined);
  await assert.rejects(ask(404, "unknown-unique-function"), { code: "unknown-unique-function" });
  await assert.rejects(ask(409, "unique-duplicates"), { code: "unique-duplicates" });
});
