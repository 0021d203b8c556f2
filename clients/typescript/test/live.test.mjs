import assert from "node:assert/strict";
import { test } from "node:test";
import { STORED, changes, fakeClient, until } from "./fake.mjs";

/** A client, and a fake node whose only row echoes the query's `after`. */
function clientAndNode() {
  const node = { streams: 0, queries: 0 };
  const db = fakeClient(({ pathname, searchParams }, { method }) => {
    if (pathname === "/v1/commands") return Response.json({ results: [{ status: 200, body: { ...STORED, position: "0:8" } }] });
    if (method === "POST") return Response.json(STORED);
    if (pathname.endsWith("/changes")) {
      node.streams++;
      return changes(() => void node.streams--);
    }
    node.queries++;
    return Response.json({ rows: [{ after: searchParams.get("after") }] });
  });
  return { db, node };
}

test("a live query shows the client's own writes while its stream is silent", async (t) => {
  const { db, node } = clientAndNode();
  const live = db.view("accounts").live();
  t.after(live.subscribe(() => {}));
  const shows = (after) => until(() => live.getSnapshot().rows?.[0].after === after);
  await shows("0:1");
  await db.aggregate("account", "a").send("Deposit");
  await shows("0:7");
  await db.batch([{ type: "account", id: "a", command: "Deposit" }]);
  await shows("0:8");
  assert.equal(node.queries, 3);
});

test("a live query holds no connection while its tab is hidden", async (t) => {
  globalThis.document = Object.assign(new EventTarget(), { visibilityState: "hidden" });
  t.after(() => delete globalThis.document);
  const turn = (visibilityState) => Object.assign(document, { visibilityState }).dispatchEvent(new Event("visibilitychange"));
  const { db, node } = clientAndNode();
  const stop = new AbortController();
  const live = db.view("accounts").live({}, { signal: stop.signal });
  t.after(live.subscribe(() => {}));
  const is = (status, streams) => until(() => live.getSnapshot().status === status && node.streams === streams);
  await is("paused", 0);
  turn("visible");
  await is("live", 1);

  turn("hidden");
  await is("paused", 0);
  await db.aggregate("account", "a").send("Deposit");
  assert.deepEqual([live.getSnapshot().rows, node.queries], [[{ after: "0:1" }], 1]);
  turn("visible");
  assert.equal(live.getSnapshot().status, "loading");
  await is("live", 1);
  assert.deepEqual(live.getSnapshot().rows, [{ after: "0:7" }]);

  turn("hidden");
  stop.abort();
  turn("visible");
  await is("failed", 0);
});

test("a query with links fails on an older node unless it names their views", async () => {
  const live = fakeClient(() => assert.fail("nothing is fetched")).view("books").live({ "page[with]": "writer" });
  await assert.rejects(live[Symbol.asyncIterator]().next(), /needs the `linked` option/);
});
