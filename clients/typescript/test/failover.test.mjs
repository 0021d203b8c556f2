import assert from "node:assert/strict";
import { test } from "node:test";
import { STORED, fakeClient, hang, problem } from "./fake.mjs";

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

test("during a switch, a call pauses only after each turn of its URLs, and never longer", async (t) => {
  const timers = t.mock.method(globalThis, "setTimeout");
  t.mock.method(Math, "random", () => 0);
  const refusal = { detail: "", outcome: "not_applied", retryable: true };
  for (const send of [(db) => db.aggregate("account", "a").send("Deposit"), (db) => db.batch([{ type: "account", id: "a", command: "Deposit" }])]) {
    let ports = "";
    const answer = ({ port, pathname }) => {
      if ((ports += port).length > 5) return Response.json({ ...STORED, results: [{ status: 200, body: STORED }] });
      const body = { ...refusal, code: port === "1" ? "sealed" : "standby" };
      if (pathname === "/v1/commands") return Response.json({ results: [{ status: 503, body }] });
      return Response.json(body, { status: 503, headers: { "Retry-After": "60" } });
    };
    timers.mock.resetCalls();
    await send(fakeClient(answer, { retryForMs: 30_000, maxBackoffMs: 5000, timeoutMs: 60_000 }));
    const pauses = timers.mock.calls.map((call) => call.arguments[1]).filter((ms) => ms < 60_000);
    assert.deepEqual([ports, pauses], ["121212", [250, 250]]);
  }
});

test("a sealed cluster is retried only within the budget, and its timeline is ignored", async () => {
  const sealed = problem(503, "sealed");
  sealed.headers.set("Phalanx-Timeline", "7");
  const db = fakeClient(() => sealed);
  const before = db.exportPositions();
  await assert.rejects(db.aggregate("account", "a").send("Deposit"), { name: "NotAppliedError", code: "sealed" });
  assert.equal(db.exportPositions(), before);
});

test("a standby's answer is returned, and the next read goes elsewhere", async () => {
  for (const [answer, expected] of [[Response.json({ id: "old", lag: {} }), "old"], [problem(404, "row-not-found")]]) {
    answer.headers.set("Phalanx-Standby", "true");
    const view = fakeClient(({ port }) => (port === "1" ? answer : Response.json({ id: "new", lag: {} }))).view("accounts");
    assert.deepEqual([(await view.get("a"))?.id, (await view.get("a")).id], [expected, "new"]);
  }
});
