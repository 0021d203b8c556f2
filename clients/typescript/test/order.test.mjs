// A client's ordered calls and queued commands share one order.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as settle } from "node:timers/promises";
import { STORED, fakeClient, until } from "./fake.mjs";

const note = (text, id = "a") => ({ type: "account", id, command: "Note", body: { text } });
const entry = (text, more) => ({ ...note(text), body: JSON.stringify({ text }), entryId: text, key: text, principal: "ada", ...more });

/** The fake node delays a text while it equals `node.slow`, and fails any request that contains `node.lost`. */
function setUp(t, options) {
  const node = { texts: [] };
  const answer = async (_, { body }) => {
    if (!body) return Response.json({ principal: null });
    const sent = JSON.parse(body);
    const texts = sent.commands?.map((it) => it.body.text) ?? [sent.text];
    if (texts.includes(node.lost)) throw new TypeError("no answer");
    await until(() => !texts.includes(node.slow));
    node.texts.push(...texts);
    return Response.json(sent.commands ? { results: texts.map(() => ({ status: 200, body: STORED })) } : STORED);
  };
  const db = fakeClient(answer, { ordered: true, ...options });
  const openQueue = (commands = [], autoFlush = true) => {
    const store = {
      load: async () => structuredClone(commands),
      append: async (command) => void commands.push(command),
      update: async (changed) => void (commands = commands.map((old) => changed.find((it) => it.entryId === old.entryId) ?? old)),
      remove: async (ids) => void (commands = commands.filter((it) => !ids.includes(it.entryId))),
    };
    const queue = db.queue({ principal: "ada", store, autoFlush });
    t.after(() => queue.close());
    return queue;
  };
  return { db, node, openQueue, send: (text, more) => db.aggregate("account", "a").send("Note", { text }, more) };
}

for (const slow of "12345") {
  test(`calls and queued commands keep one order while number ${slow} is slow`, async (t) => {
    const { db, node, openQueue, send } = setUp(t);
    node.slow = slow;
    const queue = openQueue([entry("1")]);
    const all = [send("2"), queue.add(note("3")), db.batch([note("4")]), queue.add(note("5")), send("6")];
    await until(() => node.texts.length >= slow - 1);
    await settle();
    node.slow = undefined;
    await Promise.all([...all, queue.flush()]);
    assert.equal(node.texts.join(""), "123456");
  });
}

test("a call is not sent past a queued command that stays", async (t) => {
  const failed = entry("0", { failure: { problem: "{}" } });
  for (const commands of [[entry("1")], [failed, entry("1")]]) {
    const { db, node, openQueue, send } = setUp(t, { timeoutMs: 20 });
    openQueue(commands, false);
    await assert.rejects(send("2"), { name: "NotAppliedError", code: "queue-behind" });
    await send("unordered", { ordered: false });
    await db.batch([note("other", "b")]);
    assert.deepEqual(node.texts, ["unordered", "other"]);
  }
});

test("latest replaces only its like that waits directly before it", async (t) => {
  const { node, openQueue, send } = setUp(t);
  const save = (text) => send(text, { latest: true }).catch((error) => error.code);
  const first = [save("1"), save("2"), save("3"), send("4"), save("5")];
  const results = await Promise.all([...first, openQueue().add(note("6")), save("7"), save("8")]);
  assert.deepEqual([node.texts.join(""), results[1]], ["134568", "superseded"]);
});

test("a result names the earlier writes that may still be stored after it", async (t) => {
  const { db, node, send } = setUp(t);
  node.lost = "1";
  await assert.rejects(send("1", { key: "k" }), { name: "UnknownOutcomeError" });
  assert.deepEqual((await send("2")).inDoubt, ["k"]);
  assert.deepEqual((await db.batch([note("3"), note("3", "b")])).map((it) => it.inDoubt), [["k"], undefined]);
  node.lost = undefined;
  await send("1", { key: "k" });
  assert.equal((await send("4")).inDoubt, undefined);
});
