import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as settle } from "node:timers/promises";
import { STORED, fakeClient, jwt } from "./fake.mjs";

/** An ordered client whose requests stay open until the test answers them. */
function heldClient(options) {
  const requests = [];
  const hold = ({ pathname }, { headers }) =>
    new Promise((resolve) => {
      requests.push({ command: pathname.split("/").at(-1), token: headers.get("Authorization"), answer: () => resolve(Response.json(STORED)) });
    });
  const db = fakeClient(hold, { ordered: true, ...options });
  const answer = async (index) => {
    await settle();
    requests[index].answer();
  };
  return { db, account: db.aggregate("account", "a"), requests, answer };
}

test("a command that is cancelled while it waits lets no later one overtake", async () => {
  const { account, requests, answer } = heldClient();
  const stop = new AbortController();
  const [first, second, third] = [account.send("First"), account.send("Second", {}, { signal: stop.signal }), account.send("Third")];
  stop.abort();
  await assert.rejects(second, { name: "NotAppliedError", code: "cancelled" });
  await settle();
  assert.equal(requests.length, 1);
  await Promise.all([answer(0), first]);
  await Promise.all([answer(1), third]);
  assert.deepEqual(requests.map(({ command }) => command), ["First", "Third"]);
});

test("a waiting command keeps its user's token through setToken", async () => {
  const { db, account, requests, answer } = heldClient({ token: "ada" });
  const sent = [account.send("First"), account.send("Second")];
  db.setToken("bob");
  sent.push(account.send("Third"));
  for (const [index, result] of sent.entries()) await Promise.all([answer(index), result]);
  assert.deepEqual(requests.map(({ token }) => token), ["Bearer ada", "Bearer ada", "Bearer bob"]);
});

test("a waiting command is not sent with another subject's JWT", async () => {
  let sub = "ada";
  const { account, answer } = heldClient({ token: () => jwt({ sub }) });
  const [, second] = [account.send("First"), account.send("Second")];
  await answer(0);
  sub = "bob";
  await assert.rejects(second, { name: "NotAppliedError", code: "wrong-principal" });
});

test("a value whose content JSON would lose is refused on every path", async () => {
  const db = fakeClient(() => Response.json(STORED));
  const queue = db.queue({ principal: "ada", store: { load: async () => [] } });
  const collections = [new Map([["a", 1]]), new Set("a"), new FormData(), new URLSearchParams("a=1"), new Uint8Array(1), new ArrayBuffer(1)];
  for (const value of [...collections, new Blob(["a"]), Promise.resolve(), /a/, new Error("a"), new Date(NaN), Symbol("a"), [() => {}]]) {
    for (const body of [value, { deep: [{ value }] }]) {
      const item = { type: "account", id: "a", command: "Deposit", body };
      const calls = [db.aggregate("account", "a").send("Deposit", body), db.batch([item]), db.transaction([item]), db.transaction("Move", body), queue.add(item)];
      await Promise.all(calls.map((call) => assert.rejects(call, /JSON cannot represent|invalid Date/)));
    }
  }
  await assert.rejects(db.view("accounts").list(new FormData()), /FormData/);
  class Money {
    cents = 1;
  }
  const fit = { money: new Money(), at: new Date(), url: new URL("http://127.0.0.1"), bare: Object.create(null), none: undefined };
  assert((await db.aggregate("account", "a").send("Deposit", fit)).ok);
});

test("metadata is a percent-encoded header, and a field of a batch's item", async () => {
  const requests = [];
  const db = fakeClient(({ pathname }, { headers, body }) => {
    requests.push({ header: headers.get("Phalanx-Metadata"), item: JSON.parse(body).commands?.[0] });
    return Response.json(pathname === "/v1/commands" ? { results: [{ status: 200, body: STORED, replayed: false }] } : STORED);
  });
  const [account, metadata] = [db.aggregate("account", "a"), { reason: "a,b=c; é", device: undefined, "x=1,y": "" }];
  await account.send("Deposit", {}, { metadata });
  await account.send("Deposit", {}, { metadata: {} });
  await db.batch([{ type: "account", id: "a", command: "Deposit", metadata }]);
  assert.deepEqual(requests.map(({ header }) => header), ["reason=a%2Cb%3Dc%3B%20%C3%A9,x%3D1%2Cy=", null, null]);
  assert.deepEqual(requests[2].item.metadata, { reason: "a,b=c; é", "x=1,y": "" });
  for (const reason of [7, "\ud800"]) await assert.rejects(db.batch([{ type: "account", id: "a", command: "Deposit", metadata: { reason } }]), TypeError);
  assert.equal(requests.length, 3);
});
