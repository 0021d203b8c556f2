// Live queries over `/v1/live`. Each test scripts the fake node's messages.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Overlay, applyCommands } from "../dist/react/overlay.js";
import { STORED, fakeClient, jwt, problem, until } from "./fake.mjs";

function setUp(t, options) {
  const node = { streams: [], replies: [] };
  const fetch = async (url, { method, body, headers }) => {
    if (method === "GET") return Response.json({ rows: [{ id: "fetched" }] });
    if (!url.endsWith("/v1/live")) return new Promise((resolve) => node.replies.push(() => resolve(Response.json(STORED))));
    if (headers.get("Authorization") === `Bearer ${node.refused}`) return problem(401, "unauthenticated");
    const stream = { ...JSON.parse(body), url, token: headers.get("Authorization"), isOpen: true };
    const start = (sink) => {
      stream.send = (event, data) => sink.enqueue(Buffer.from(`event: ${event}\ndata: ${JSON.stringify({ name: "0", ...data })}\n\n`));
      stream.end = () => sink.close();
      stream.push = (rows, cursor = "0:1") => stream.send("result", { result: { rows }, cursor });
    };
    node.streams.push(stream);
    return new Response(new ReadableStream({ start, cancel: () => void (stream.isOpen = false) }), { headers: { "Content-Type": "text/event-stream", ...node.headers } });
  };
  const db = fakeClient(undefined, { fetch, silenceMs: 600_000, ...options });
  const follow = (query) => {
    const live = db.view("accounts").live(query);
    t.after(live.subscribe(() => {}));
    return live;
  };
  const stream = (index) => until(() => node.streams[index]).then(() => node.streams[index]);
  return { db, node, follow, stream };
}

const is = (live, status) => until(() => live.getSnapshot().status === status);

test("equal queries are sent once, and each hundred gets a stream", async (t) => {
  const { node, follow, stream } = setUp(t);
  for (let index = 0; index < 202; index++) follow({ owner: index % 101 });
  await stream(1);
  assert.deepEqual(node.streams.map(({ queries }) => Object.keys(queries).length), [100, 1]);
});

test("a new query begins no earlier than the client's writes and what it has seen", async (t) => {
  const { db, node, follow, stream } = setUp(t);
  const first = follow();
  (await stream(0)).push([], "0:1,1:2/0:1,1:4");
  await is(first, "live");
  await Promise.all([db.aggregate("account", "a").send("Deposit"), until(() => node.replies[0]).then(() => node.replies[0]())]);
  const second = follow();
  assert.equal(decodeURIComponent((await stream(1)).queries[1]), "/v1/views/accounts?after=0:7,1:4");
  assert.deepEqual([second.getSnapshot(), node.streams[0].isOpen], [{ status: "loading" }, false]);
});

test("a value that no URL can hold fails only its own query", async (t) => {
  const { follow, stream } = setUp(t);
  const [unfit] = [follow({ opened_at: new Date(NaN) }), follow()];
  assert.deepEqual((await stream(0)).queries, { 0: "/v1/views/accounts" });
  assert.match(unfit.getSnapshot().error.message, /"opened_at" is an invalid Date/);
});

test("a 403 takes the rows away until the next result", async (t) => {
  const { follow, stream } = setUp(t);
  const live = follow();
  const { push, send } = await stream(0);
  push([{ id: "a" }]);
  send("error", { problem: { code: "forbidden", detail: "", status: 403 }, final: false });
  await is(live, "failed");
  assert.equal(live.getSnapshot().rows, undefined);
  push([{ id: "a" }]);
  await is(live, "live");
  assert.deepEqual(live.getSnapshot().rows, [{ id: "a" }]);
});

test("a renewed JWT keeps the rows, and another subject's drops them, also without a subscriber", async (t) => {
  const { db, stream } = setUp(t, { token: jwt({ sub: "ada", exp: 1 }) });
  const live = db.view("accounts").live();
  const unsubscribe = live.subscribe(() => {});
  t.after(unsubscribe);
  (await stream(0)).push([{ id: "a" }]);
  await is(live, "live");
  const before = live.getSnapshot();
  db.setToken(jwt({ sub: "ada", exp: 2 }));
  assert.equal((await stream(1)).token, `Bearer ${jwt({ sub: "ada", exp: 2 })}`);
  assert.equal(live.getSnapshot(), before);
  unsubscribe();
  db.setToken(jwt({ sub: "bob" }));
  assert.deepEqual(live.getSnapshot(), { status: "loading" });
});

test("a token function's other user is noticed without a call", async (t) => {
  let token = "ada";
  const { follow, stream } = setUp(t, { token: () => token });
  const live = follow();
  (await stream(0)).push([{ id: "a" }]);
  await is(live, "live");
  token = "bob";
  assert.equal((await stream(1)).token, "Bearer bob");
  assert.deepEqual(live.getSnapshot(), { status: "loading" });
});

test("a new token for each request is no change of user", async (t) => {
  let count = 0;
  const { db, follow, stream } = setUp(t, { token: () => `token-${count++}` });
  const live = follow();
  (await stream(0)).push([]);
  await is(live, "live");
  await db.view("accounts").list();
  assert.equal(live.getSnapshot().status, "live");
});

test("a live query holds no connection while its tab is hidden", async (t) => {
  globalThis.document = Object.assign(new EventTarget(), { visibilityState: "hidden" });
  t.after(() => delete globalThis.document);
  const turn = (visibilityState) => Object.assign(document, { visibilityState }).dispatchEvent(new Event("visibilitychange"));
  const { db, node, stream } = setUp(t);
  const stop = new AbortController();
  const live = db.view("accounts").live({}, { signal: stop.signal });
  t.after(live.subscribe(() => {}));
  await is(live, "paused");
  turn("visible");
  (await stream(0)).push([{ id: "a" }]);
  await is(live, "live");

  turn("hidden");
  await until(() => !node.streams[0].isOpen);
  await Promise.all([db.aggregate("account", "a").send("Deposit"), until(() => node.replies[0]).then(() => node.replies[0]())]);
  assert.deepEqual([live.getSnapshot().status, live.getSnapshot().rows], ["paused", [{ id: "a" }]]);
  turn("visible");
  assert.equal(live.getSnapshot().status, "loading");
  assert.equal(decodeURIComponent((await stream(1)).queries[0]), "/v1/views/accounts?after=0:7");

  turn("hidden");
  stop.abort();
  turn("visible");
  await is(live, "failed");
  await until(() => !node.streams[1].isOpen);
  assert.equal(node.streams.length, 2);
});

/** Records what a screen shows if each command adds 1. */
function drawCounts(t, db, live = db.view("accounts").live()) {
  const screen = { overlay: new Overlay(db.transport, live, true), counts: new Set() };
  const draw = () => {
    const { live: { rows, status }, commands } = screen.overlay.getSnapshot();
    screen.status = status;
    if (rows) screen.counts.add(applyCommands(rows, commands, ([{ count }]) => [{ count: count + 1 }], "id")[0].count);
  };
  t.after(screen.overlay.subscribe(draw));
  return screen;
}

test("rows that overtake a command's reply do not count it twice", async (t) => {
  const { db, node, stream } = setUp(t);
  const live = db.view("accounts").live();
  const { overlay, counts } = drawCounts(t, db, live);
  const { push } = await stream(0);
  push([{ count: 0 }]);
  await is(live, "live");
  const sending = db.aggregate("account", "a").send("Deposit");
  await until(() => node.replies[0]);
  t.after(live.subscribe(node.replies[0]));
  push([{ count: 1 }], STORED.position);
  await sending;
  assert.deepEqual([[...counts], overlay.getSnapshot().commands], [[0, 1], []]);
});

test("a late reply counts once, also in a query that begins meanwhile", async (t) => {
  const { db, node, stream } = setUp(t);
  const first = drawCounts(t, db);
  const { push } = await stream(0);
  push([{ count: 0 }]);
  await until(() => first.status === "live");
  const sending = db.aggregate("account", "a").send("Deposit");
  await until(() => node.replies[0]);
  await sleep(5);
  push([{ count: 1 }], STORED.position);
  await until(() => first.status === "reconnecting" || first.counts.has(2));
  const second = drawCounts(t, db);
  await until(() => second.status === "live");
  node.replies[0]();
  await sending;
  assert.deepEqual([[...first.counts], [...second.counts], first.status], [[0, 1], [1], "live"]);
});

for (const token of ["revoked", () => "revoked"]) {
  test(`a 401 for a token ${typeof token} takes the rows away`, async (t) => {
    const { node, follow, stream } = setUp(t, { token });
    const live = follow();
    const { push, end } = await stream(0);
    push([{ id: "a" }]);
    await is(live, "live");
    node.refused = "revoked";
    end();
    await until(() => live.getSnapshot().error?.status === 401);
    assert.equal(live.getSnapshot().rows, undefined);
  });
}

test("a JWT's expiry changes neither the status nor the node", async (t) => {
  let token = jwt({ sub: "ada", exp: Date.now() / 1000 + 1 });
  const { node, follow, stream } = setUp(t, { token: ({ refresh }) => (refresh ? (token = jwt({ sub: "ada" })) : token) });
  const live = follow();
  const first = await stream(0);
  first.push([]);
  await is(live, "live");
  await sleep(1100);
  node.refused = token;
  first.end();
  assert.deepEqual([(await stream(1)).url, live.getSnapshot().status], [first.url, "live"]);
});

test("a command counts once while a linked view is behind", async (t) => {
  const { db, node, stream } = setUp(t);
  const live = db.view("accounts").live({ "page[with]": "owner" });
  const { overlay, counts } = drawCounts(t, db, live);
  const { push, send } = await stream(0);
  push([{ count: 0 }]);
  await is(live, "live");
  await Promise.all([db.aggregate("account", "a").send("Deposit"), until(() => node.replies[0]).then(() => node.replies[0]())]);
  push([{ count: 1 }], `0:1/${STORED.position}`);
  await until(() => live.getSnapshot().rows[0].count === 1);
  send("status", { following: true, cursor: STORED.position });
  await until(() => overlay.getSnapshot().commands.length === 0);
  assert.deepEqual([[...counts], overlay.getSnapshot().live.rows], [[0, 1], [{ count: 1 }]]);
});

test("a refused cursor is dropped first, and the positions only if they are refused too", async (t) => {
  const reported = [];
  const { follow, stream } = setUp(t, { onError: ({ code }) => reported.push(code) });
  const refusal = { problem: { code: "position-unknown", detail: "", status: 409 }, final: true };
  follow();
  (await stream(0)).push([], "0:9");
  (await stream(0)).end();
  (await stream(1)).send("error", refusal);
  const { queries, cursors, send } = await stream(2);
  assert.deepEqual([decodeURIComponent(queries[0]), cursors, reported], ["/v1/views/accounts?after=0:9", {}, []]);
  send("error", refusal);
  assert.deepEqual([(await stream(3)).queries[0], reported], ["/v1/views/accounts", ["position-unknown"]]);
});

test("a query that a sealed cluster refuses moves on with its cursor", async (t) => {
  const { follow, stream } = setUp(t);
  follow();
  const first = await stream(0);
  first.push([], "0:9");
  first.send("error", { problem: { code: "sealed", detail: "", status: 503, retryable: true }, final: true });
  const { url, cursors } = await stream(1);
  assert.deepEqual([url === first.url, cursors], [false, { 0: "0:9" }]);
});

test("a stream accepts a standby last, keeps no position of it, and leaves it after a write", async (t) => {
  const { db, node, follow, stream } = setUp(t);
  node.headers = { "Phalanx-Standby": "true" };
  const live = follow();
  (await stream(1)).push([], "0:5000,1:5000");
  await is(live, "live");
  node.headers = {};
  await Promise.all([db.aggregate("account", "a").send("Deposit"), until(() => node.replies[0]).then(() => node.replies[0]())]);
  const { queries, cursors } = await stream(2);
  assert.deepEqual([decodeURIComponent(queries[0]), cursors], ["/v1/views/accounts?after=0:7", {}]);
  assert.deepEqual(node.streams.map(({ isOpen }) => isOpen), [false, false, true]);
});
