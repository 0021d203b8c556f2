import assert from "node:assert/strict";
import { test } from "node:test";
import { fakeClient, problem } from "./fake.mjs";

const historyOf = (answer, options) => Array.fromAsync(fakeClient(answer).aggregate("account", "a").history(options));

test("a history follows its links in the form that was asked for, also past an empty page", async () => {
  const pages = { 2: [[{ id: "2" }], 5], 5: [[], 9], 9: [[{ id: "9" }]] };
  for (const stored of [true, false]) {
    const answer = ({ searchParams }) => {
      assert.equal(searchParams.get("stored"), stored ? "true" : null);
      const [events, next] = pages[searchParams.get("from_sequence")];
      return Response.json(events, { headers: next ? { Link: `</events?from_sequence=${next}&limit=1000>; rel="next"` } : {} });
    };
    assert.deepEqual(await historyOf(answer, { fromSequence: 2, stored }), [{ id: "2" }, { id: "9" }]);
  }
});

test("only a missing aggregate has an empty history", async () => {
  assert.deepEqual(await historyOf(() => problem(404, "aggregate-not-found")), []);
  await assert.rejects(historyOf(() => problem(410, "aggregate-erased")), { code: "aggregate-erased" });
  await assert.rejects(historyOf(() => Response.json({})), { code: "unexpected-response" });
});
