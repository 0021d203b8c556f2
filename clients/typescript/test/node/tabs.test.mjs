// Browser-only behaviour: tabs that share a store, the limit of six connections per host, and CORS.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, request as forward } from "node:http";
import { test } from "node:test";
import { connect } from "../../dist/index.js";
import { TIMEOUT_MS, openBrowser, pauseAccounts, servePackage, startNode, until } from "./harness.mjs";

const deposit = (id) => ({ type: "account", id, command: "Deposit", body: { amount_cents: 5 } });
const firstLiveError = (tab) =>
  tab.evaluate(() => new Promise((resolve) => db.view("accounts").live().subscribe(({ error }) => error && resolve(error.message))));

/** Passes each request on to the node, after `rewrite` has changed its path and its body. */
async function startProxy(t, node, rewrite) {
  const server = createServer(async (request, response) => {
    const body = rewrite(Buffer.concat(await request.toArray()).toString());
    const headers = { ...request.headers, "content-length": Buffer.byteLength(body) };
    const onward = forward(node + rewrite(request.url), { method: request.method, headers, agent: false });
    onward.on("response", (reply) => reply.pipe(response.writeHead(reply.statusCode, reply.headers)));
    onward.on("error", () => response.destroy()).end(body);
    response.on("close", () => onward.destroy());
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${server.address().port}`;
}

test("in Chromium", { timeout: 5 * TIMEOUT_MS }, async (suite) => {
  const site = await servePackage(suite);
  const node = await startNode(suite, { HTTP__ALLOWED_ORIGINS: site.url });
  const browser = await openBrowser(suite);
  const server = connect({ urls: node });
  const open = (id) => server.aggregate("account", id).send("OpenAccount", { owner: id, currency: "EUR" });
  const balanceOf = async (id) => (await server.aggregate("account", id).read()).state.balance_cents;

  /** Opens tabs with the globals `library` and `db`. */
  async function openTabs(t, count, urls = node, origin = site.url) {
    const context = await browser.newContext();
    t.after(() => context.close());
    for (let index = 0; index < count; index++) {
      const tab = await context.newPage();
      await tab.goto(`${origin}/LICENSE`);
      await tab.evaluate(async (options) => {
        globalThis.library = await import("/dist/index.js");
        globalThis.db = library.connect(options);
      }, { urls });
    }
    return context.pages();
  }
  const openQueue = (tab) => tab.evaluate(() => void (globalThis.queue = db.queue({ principal: "ada", autoFlush: false })));

  await suite.test("a tab's read waits for its queued command that another tab has sent", async (t) => {
    await open("shared");
    const [mine, other] = await openTabs(t, 2);
    for (const tab of [mine, other]) await openQueue(tab);
    await mine.evaluate((command) => queue.add(command), deposit("shared"));
    await server.view("accounts").get("shared");
    const resume = await pauseAccounts(node);
    await other.evaluate(() => queue.flush());
    await mine.evaluate(() => queue.flush());
    const firstAnswer = mine.waitForResponse(/views/);
    const reading = mine.evaluate(() => db.view("accounts").get("shared"));
    await firstAnswer;
    await resume();
    assert.equal((await reading).balance_cents, 5);
  });

  await suite.test("the queue goes on while the tab that holds its lock is frozen", async (t) => {
    await open("frozen");
    const [mine, frozen] = await openTabs(t, 2);
    for (const tab of [mine, frozen]) await openQueue(tab);
    await mine.evaluate((command) => queue.add(command), deposit("frozen"));
    await frozen.route("**/v1/commands", () => {}, { times: 1 });
    await Promise.all([frozen.waitForRequest("**/v1/commands"), frozen.evaluate(() => void (globalThis.flushed = queue.flush()))]);
    // Chromium never freezes an automated tab, so pause it in the debugger instead.
    const session = await frozen.context().newCDPSession(frozen);
    await session.send("Debugger.enable");
    await session.send("Debugger.pause");
    await mine.evaluate(() => void queue.flush());
    await until("the other tab sends", async () => (await balanceOf("frozen")) === 5);
    await session.send("Debugger.disable");
    await frozen.evaluate(() => flushed);
    assert.equal(await balanceOf("frozen"), 5);
  });

  await suite.test("a command that 0.3.0 has queued is sent", async (t) => {
    await open("old");
    const [tab] = await openTabs(t, 1);
    const stored = { ...deposit("old"), body: '{"amount_cents":5}', key: "k", entryId: "e", principal: "ada", occurredAt: new Date().toISOString() };
    await tab.evaluate((command) => library.indexedDbStore().append(command), stored);
    await openQueue(tab);
    await tab.evaluate(() => queue.flush());
    assert.equal(await balanceOf("old"), 5);
  });

  await suite.test("eight live views leave a connection for commands", async (t) => {
    await open("eight");
    const [tab] = await openTabs(t, 1, await startProxy(t, node, (text) => text.replaceAll(/alias\d/g, "accounts")));
    await tab.evaluate(() => {
      globalThis.queries = Array.from({ length: 8 }, (_, index) => db.view(`alias${index}`).live({ owner: "eight" }));
      for (const query of queries) query.subscribe(() => {});
    });
    const allShow = (cents) => tab.waitForFunction((value) => queries.every((query) => query.getSnapshot().rows?.[0]?.balance_cents === value), cents);
    await allShow(0);
    await tab.evaluate((item) => db.batch([item]), deposit("eight"));
    await allShow(5);
  });

  await suite.test("the streams of six tabs give way to a command of a seventh", async (t) => {
    await open("six");
    const [sender, ...tabs] = await openTabs(t, 7);
    const allShow = (cents) => Promise.all(tabs.map((tab) => tab.waitForFunction((value) => globalThis.cents === value, cents)));
    for (const tab of tabs) {
      await tab.evaluate(() => void db.view("accounts").live({ owner: "six" }).subscribe(({ rows }) => (globalThis.cents = rows?.[0]?.balance_cents)));
    }
    await allShow(0);
    assert.equal(await sender.evaluate(async (item) => (await db.batch([item]))[0].status, deposit("six")), "accepted");
    await allShow(5);
  });

  await suite.test("another tab does not send a queued command before this tab's earlier call", async (t) => {
    const [mine, other] = await openTabs(t, 2);
    for (const tab of [mine, other]) await openQueue(tab);
    let held;
    await mine.route("**/OpenAccount", (route) => void (held = route));
    await mine.evaluate((command) => {
      void db.aggregate("account", "gate").send("OpenAccount", { owner: "gate", currency: "EUR" }, { ordered: true });
      return queue.add(command);
    }, deposit("gate"));
    await other.evaluate(() => void queue.flush().then(() => (globalThis.isFlushed = true)));
    await until("the other tab waits or has sent", () => held && other.evaluate(async () => globalThis.isFlushed || (await navigator.locks.query()).pending.length));
    await held.continue();
    await other.waitForFunction(() => globalThis.isFlushed);
    assert.deepEqual(await other.evaluate(() => queue.entries()), []);
  });

  await suite.test("a live query names its route when a proxy fails the preflight", async (t) => {
    const [tab] = await openTabs(t, 1, await startProxy(t, node, (text) => text.replace("/v1/live", "/v1/missing")));
    assert.match(await firstLiveError(tab), /POST \/v1\/live/);
  });

  await suite.test("a forgotten origin is named", async (t) => {
    const stranger = await servePackage(t);
    const [tab] = await openTabs(t, 1, node, stranger.url);
    assert.match(await firstLiveError(tab), new RegExp(`http.allowed_origins includes ${stranger.url}`));
  });
});
