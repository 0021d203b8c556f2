import assert from "node:assert/strict";
import { test } from "node:test";
import { fakeClient, hang } from "./fake.mjs";

test("a cancelled attempt counts against its node once it is overdue", async (t) => {
  let now = 0;
  t.mock.method(performance, "now", () => now);
  const ports = [];
  for (const [afterMs, waitMs] of [[100], [1500, 1000], [1000], [2000, 1000]]) {
    const cancelling = new AbortController();
    const db = fakeClient(({ port }, { signal }) => {
      if (cancelling.signal.aborted) return Response.json({ rows: [{ port }] });
      now += afterMs;
      queueMicrotask(() => cancelling.abort());
      return hang(signal);
    });
    await assert.rejects(db.aggregate("account", "a").send("Deposit", {}, { waitMs, signal: cancelling.signal }), { code: "cancelled" });
    ports.push((await db.view("accounts").list()).rows[0].port);
  }
  assert.deepEqual(ports, ["1", "1", "2", "2"]);
});
