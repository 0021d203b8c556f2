import assert from "node:assert/strict";
import { test } from "node:test";
import { eventStream, fakeClient, until } from "./fake.mjs";

/** A gateway answers the first request for each path with its own 500. */
function behindGateway(answer) {
  const seen = new Set();
  return fakeClient(({ pathname }) => {
    if (seen.has(pathname)) return answer(pathname.split("/").at(-1));
    seen.add(pathname);
    return new Response("<h1>Internal Server Error</h1>", { status: 500 });
  });
}

test("a live query outlasts a gateway's 500", async () => {
  const result = { name: "0", result: { rows: [{ id: "a" }] }, cursor: "0:1" };
  const db = behindGateway(() => eventStream(`event: result\ndata: ${JSON.stringify(result)}\n\n`));
  const pages = db.view("accounts").live()[Symbol.asyncIterator]();
  assert.deepEqual((await pages.next()).value, [{ id: "a" }]);
  await pages.return();
});

test("a worker and its lease outlast a gateway's 500", async () => {
  const routes = [];
  const db = behindGateway((route) => {
    routes.push(route);
    return Response.json({ events: [{ id: "1", source: "a" }], ack_token: "t" });
  });
  const stop = new AbortController();
  const handler = async (_, { signal }) => {
    await until(() => routes.includes("extend") || signal.aborted);
    stop.abort();
  };
  await db.subscription("billing").work(handler, { signal: stop.signal, leaseMs: 1500 });
  assert.deepEqual(routes, ["pull", "extend"]);
});
