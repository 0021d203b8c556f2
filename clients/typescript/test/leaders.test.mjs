import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { STORED, fakeClient, problem } from "./fake.mjs";

const urls = [1, 2, 3].map((port) => `http://127.0.0.1:${port}`);
const refuse = () => Promise.reject(new TypeError("fetch failed"));
const item = (id) => ({ type: "account", id, command: "Deposit" });

/** The node at port N is named `nN`, unless `names` overrides it. `ports` runs calls and returns the ports they used. */
function cluster(t, shards, options) {
  const it = { leader: "n3", names: {}, faults: {}, probes: [], now: 0, timeline: "0" };
  let sent = "";
  t.mock.method(performance, "now", () => it.now);
  const answer = ({ port, pathname }, { headers }) => {
    if (pathname === "/livez") it.probes.push(port + (headers.get("Authorization") ?? ""));
    else sent += port;
    const hint = `node=${it.names[port] ?? `n${port}`}, leader=${it.leader}, shard=0, shards=${shards}, later=1`;
    const body = { ...STORED, state: {}, rows: [], results: [{ ...STORED, status: 200, body: STORED }] };
    return it.faults[port]?.() ?? Response.json(body, { headers: { "Phalanx-Route": hint, "Phalanx-Timeline": it.timeline } });
  };
  it.db = fakeClient(answer, { urls, token: "secret", retryForMs: 1000, ...options });
  it.ports = async (...calls) => {
    sent = "";
    for (const call of calls) {
      await (typeof call === "string" ? it.db.aggregate("account", call).send("Deposit") : call(it.db));
      await setImmediate();
    }
    return sent;
  };
  return it;
}

const list = (db) => db.view("accounts").list();
const read = (db) => db.aggregate("account", "a").read();
const batch = (db) => db.batch([item("a")]);
const named = (db) => db.transaction("MoveMoney", {});

test("with one shard, all but views goes to the leader, and probes carry no token", async (t) => {
  const it = cluster(t, 1);
  assert.equal(await it.ports("a", "b", read, batch, named, list), "133331");
  assert.deepEqual(it.probes, ["2", "3"]);
});

test("in a boundary, the type decides, and says nothing of the partition", async (t) => {
  const it = cluster(t, "8, by=type");
  assert.equal(await it.ports("a!1", "b", (db) => db.aggregate("order", "a!1").send("Place")), "131");
});

test("with several shards, known ids and partitions do, and one reply moves a whole shard", async (t) => {
  const it = cluster(t, 8);
  assert.equal(await it.ports("a", read, "a!1", "a!2", (db) => db.transaction([item("a!3")]), named, named, batch), "13133111");
  it.leader = "n2";
  assert.equal(await it.ports("a", "a!1"), "32");
});

test("the least recently used id is forgotten", async (t) => {
  const it = cluster(t, 8);
  await it.ports("a", "b", "a");
  const reply = new Response(null, { headers: { "Phalanx-Route": "node=n1, leader=n3, shard=0, shards=8" } });
  for (let n = 0; n < 9999; n++) it.db.transport.leaders.learn(`account/${n}`, urls[0], reply);
  assert.equal(await it.ports("a", "b"), "31");
});

const limited = () => Response.json({ code: "rate-limited", detail: "", outcome: "not_applied", retryable: true }, { status: 429 });
for (const [what, fault] of Object.entries({ unreachable: refuse, stopping: () => problem(503, "shutting-down"), limited })) {
  test(`a leader that is ${what} gets no command until a later probe succeeds`, async (t) => {
    const it = cluster(t, 1);
    await it.ports("a");
    it.faults[3] = fault;
    assert.equal(await it.ports("a", "a", list), "3111");
    it.now += 10_000;
    assert.equal(await it.ports("a", "a"), "11");
    it.faults = {};
    assert.equal(await it.ports("a", "a"), "11");
    it.now += 10_000;
    assert.equal(await it.ports("a", "a"), "13");
  });
}

test("a URL that turns out to be a balancer or to hide Phalanx-Route is left", async (t) => {
  for (const change of [{ names: { 3: "n2" } }, { faults: { 3: () => Response.json(STORED) } }]) {
    const it = cluster(t, 1);
    await it.ports("a");
    assert.equal(await Object.assign(it, change).ports("a", "a", "a"), "311");
  }
});

test("a failover to another cluster takes the writes along, and its leader's URL was not given", async (t) => {
  const it = Object.assign(cluster(t, 1), { names: { 2: "other2" } });
  await it.ports("a");
  Object.assign(it, { leader: "other3", faults: { 1: refuse } });
  assert.equal(await it.ports(list, "a", "a"), "1222");
});

test("nothing is probed with one URL, without the option, at the leader or without Phalanx-Route", async (t) => {
  for (const [options, state] of [[{ urls: urls[0] }], [{ followLeaders: false }], [{}, { leader: "n1" }], [{}, { faults: { 1: () => Response.json(STORED) } }]]) {
    const it = Object.assign(cluster(t, 1, options), state);
    assert.deepEqual([await it.ports("a", "a"), it.probes], ["11", []]);
  }
});

test("another timeline voids the known shards, and allows probes at once", async (t) => {
  const it = cluster(t, 8);
  assert.equal(await it.ports("a", "a"), "13");
  Object.assign(it, { timeline: "5000", leader: "new2", names: { 2: "new2" } });
  assert.equal(await it.ports("b", "b", "a"), "121");
});
