// The clock and error reports of `world`, which `parity/` cannot compare with a node.

import assert from "node:assert/strict";
import { test } from "node:test";

import { testkit, world } from "phalanx-sdk/testing";
import { club as contract } from "./club.contract.js";
import club, { DELAY_MS } from "./club.js";
import diary from "./diary.js";
import reports from "./reports.js";

const HOUR_MS = 3_600_000;
const email = { email: "ada@example.com" };
const charged = { headers: { "X-Trace": "t" }, json: { id: "ch_1" } };
const nightly = { cron: "0 3 * * *", zone: "Europe/Berlin", times: 10 };

function withAda() {
  const memory = world(club, reports).at("2027-03-26T12:00:00Z");
  memory.send("member", "ada", "Register", email);
  return memory;
}

/** A module in which each `Go` command to aggregate `a` records its time and triggers `effects`. */
function having(effects: (state: number[]) => object[], rest = {}): { api: number } {
  const commands = { Go: { decide: () => [{ type: "Gone", data: { at: Date.now() } }] } };
  const events = { Gone: { schema: { type: "object" }, evolve: (state: number[], { at }: any) => [...state, at], effects } };
  return { api: 3, ...{ aggregates: { a: { initial: [], commands, events } }, ...rest } };
}

test("a timer fires at its time and not before, and setting it again replaces it", () => {
  const memory = withAda();
  memory.send("survey", "ada", "Plan");
  memory.advance(1).send("survey", "ada", "Plan");
  assert.equal(memory.advance(DELAY_MS - 1).events("survey", "ada").length, 2);
  assert.deepEqual(memory.advance(1).events("member", "ada").slice(2), [{ type: "Noted", data: { text: "asked" } }]);
});

test("timers fire in the order of their times, and a chain that waits or catches up is no loop", () => {
  const two = world(having((state) => (state.length > 1 ? [] : [9, 4].map((at) => ({ timer: `t${at}`, at, command: "Go" })))));
  two.send("a", "1", "Go");
  assert.deepEqual(two.advance(20).state("a", "1"), [0, 4, 9]);
  const chain = world(having((state) => [{ timer: "t", at: state.length, command: "Go" }]));
  chain.send("a", "1", "Go");
  assert.equal(chain.advance(110).at(220).advance(0).events("a", "1").length, 221);
});

test("a cron timer follows its zone, outlasts rejections, and fires once after an outage", () => {
  const memory = world(club).at("2027-03-25T12:00:00Z");
  memory.send("member", "ada", "Plan", nightly);
  memory.advance(24 * HOUR_MS).send("member", "ada", "Register", email);
  const left = () => memory.state("member", "ada").reminders;
  memory.advanceTo("2027-03-28T00:59:59Z");
  assert.equal(left(), 9);
  memory.advance(1000);
  assert.equal(left(), 8);
  memory.at("2027-04-02").advance(0);
  assert.equal(left(), 7);
  memory.advanceTo("2028-01-01");
  assert.equal(left(), 0);
});

test("a cron timer that is set again keeps its run, which is told when it was due", () => {
  const commands = { Go: { decide: (_state: object, _body: object, { occurredAt }: any) => [{ type: "Gone", data: { occurredAt } }] } };
  const effects = () => [{ timer: "close", cron: "59 23 L * *", command: "Go" }];
  const events = { Gone: { schema: { type: "object" }, evolve: (state: unknown[], data: any) => [...state, data.occurredAt], effects } };
  const memory = world(having(effects, { aggregates: { a: { initial: [], commands, events } } })).at("2027-01-15");
  memory.send("a", "1", "Go");
  memory.at("2027-02-01").send("a", "1", "Go");
  assert.deepEqual(memory.state("a", "1"), [null, null, Date.parse("2027-01-31T23:59:00Z")]);
});

test("an erasure frees the claims that it releases", () => {
  const memory = withAda();
  memory.erase("member", "ada");
  memory.send("member", "bob", "Register", email);
  memory.view("members").thenRows({ id: "bob", ...email, paid: 0 });
});

test("another module sees the state after each event of a command", () => {
  const on = { member: { Noted: (_data: object, _meta: object, { paid }: any) => ({ type: "paid", data: { paid } }) } };
  const reader = having(() => [], { imports: [contract], publications: { notes: { withState: true, events: { paid: { type: "object" } }, on } } });
  const memory = world<{ api: number }[]>(club, reader).endpoint("payments", () => charged);
  memory.send("member", "ada", "Register", email);
  memory.send("member", "ada", "Pay", { card: "visa" });
  memory.send("member", "ada", "Leave");
  memory.publication("notes").thenPublished({ type: "paid", data: { paid: 1 } });
});

test("a webhook can overtake the response of its call", () => {
  const memory = withAda();
  const refund = () => memory.receive("provider", { id: 1, member: "ada", isEarly: true });
  memory.endpoint("payments", () => (refund().thenRejected("retryable-rejection", { rejection: "unpaid" }), charged));
  memory.send("member", "ada", "Pay", { card: "visa" });
  refund().thenEvents({ type: "Refunded" }, { type: "Noted", data: { text: "" } });
  refund().thenEvents();
  assert.deepEqual(memory.requests("payments").map((it) => it.form), [{ card: "visa", "items[0][cents]": "900" }]);
  assert.deepEqual(memory.view("payers").table("seen"), [{ id: "ada" }]);
});

test("a transaction needs one partition, or one shard", () => {
  const memory = withAda().endpoint("payments", () => charged);
  const enrol = () => memory.transact("Enrol", { course: "ada", member: "ada" });
  enrol().thenRejected("cross-partition");
  memory.oneShard();
  assert.deepEqual(enrol().events.map((it) => it.type), ["Taken", "Taken", "Billed"]);
  enrol().thenRejected("full", { taken: 2, sequences: [4, 2] });
});

test("a refusal that the test has not expected fails its next step", () => {
  const memory = withAda();
  const answer = memory.send("member", "bob", "Pay", { card: "visa" });
  for (const next of [() => memory.view("members"), () => memory.advance(1), () => memory.erase("member", "ada")]) {
    assert.throws(next, /expected `Pay` for member\/bob to be accepted, but it is rejected with `unknown`/);
  }
  answer.thenRejected("unknown");
  assert.equal(memory.isErased("member", "ada"), false);
});

test("what a node would refuse or park throws, and names its cause", () => {
  const pay = (handler: any) => withAda().endpoint("payments", handler).send("member", "ada", "Pay", { card: "visa" });
  const go = (effect: object) => world<{ api: number }[]>(club, having(() => [effect], { imports: [contract] })).send("a", "1", "Go");
  const view = (keys: object) => world(club, having(() => [], { imports: [contract], views: { v: { key: "id", columns: { id: "integer" }, ...keys } } }));
  const on = { member: { Paid() {} } };
  const Stray = { participants: () => [{ type: "a", id: "1" }], decide: () => [{ send: "a", id: "2", command: "Go" }] };
  const cases: [() => unknown, RegExp][] = [
    [() => withAda().send("member", "ada", "Refund"), /`Refund` of member is internal/],
    [() => withAda().send("member", "a b", "Leave"), /"a b" is not a valid id/],
    [() => withAda().send("member", "ada", "Plan", { ...nightly, zone: "Europe/Bonn" }), /Europe\/Bonn/],
    [() => withAda().receive("partner", { id: "1" }), /takes a CloudEvent/],
    [() => withAda().endpoint("paymnets", () => charged), /no call .* `paymnets`/],
    [() => withAda().at("2027-01-01T03:00"), /is not a time/],
    [() => withAda().advance(-1), /cannot go back/],
    [() => pay(undefined), /\.endpoint\("payments"/],
    [() => pay(async () => charged), /an instance of Promise/],
    [() => pay(() => ({ status: 500 })), /`charge` has failed 100 times: status 500/],
    [() => pay(() => ({ json: { id: 7 } })), /`Confirm` for member\/ada violates its schema at \/receipt\/id/],
    [() => go({ call: "charge", body: { card: 1 } }), /`club.calls.charge` violates its schema at \/card/],
    [() => go({ send: "account", id: "1", command: "Go" }), /`account` is not in the module/],
    [() => go({ send: "a", id: "1", command: "Go" }), /looks like a loop/],
    [() => go({ timer: "t", at: 0, command: "Go" }), /looks like a loop/],
    [() => go({ cancel: "" }), /1 to 200 bytes/],
    [() => world(having(() => [], { transactions: { Stray } })).transact("Stray"), /a\/2, which is not one of its `participants`/],
    [() => world(having(() => [], { aggregates: { b: { rejections: { no: { properties: { status: {} } } } } } })), /`status`, which is reserved/],
    [() => world(club, club), /`member` is declared in the aggregates of two modules/],
    [() => view({ on: { member: { Payed() {} } } }), /add `club.aggregates.member.events.Payed` to `imports`/],
    [() => view({ on }), /would keep the rows of an erased `member`/],
    [() => view({ on, keepsErased: true, links: { to: { column: "id", view: "members" } } }), /key has a different type/],
  ];
  for (const [action, message] of cases) assert.throws(action, message);
});

test("given/when/then shows calls and cron timers as they were written", () => {
  const ada = testkit(club).aggregate("member").given({ type: "Admitted", data: email });
  const replies = { done: { command: "Confirm", field: "receipt" }, rejected: { command: "Note", field: "text" } };
  assert.deepEqual(ada.when("Pay", { card: "visa" }).effects, [{ call: "charge", body: { card: "visa" }, ...replies }]);
  assert.deepEqual(ada.when("Plan", nightly).effects, [{ timer: "remind", cron: nightly.cron, zone: nightly.zone, command: "Remind" }]);
});

test("a schema that reads the clock takes a valid body from every sender", () => {
  const memory = world(diary as { api: number }).endpoint("archive", () => ({})).advance(5);
  memory.transact("begin", { at: 6 }).thenInvalid();
  memory.transact("begin", { at: 5 });
  assert.deepEqual(memory.advance(1).state("diary", "a"), { notes: 2 });
});
