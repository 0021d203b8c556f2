// Runs `STORY` in the test kit's `world` and on a node, comparing them after each step. Started by `scripts/sdk parity`.

import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { test } from "node:test";

import { world, type World } from "phalanx-sdk/testing";
import club from "../club.js";
import reports from "../reports.js";
import edges, { CASES, ZONES } from "./edges.js";
import { eventually, SECRET, startNode, type Ask } from "./node.js";
import rentals from "./rentals.js";
import { AGGREGATES, Provider, STORY, VIEWS, type Step } from "./story.js";

function inWorld(memory: World<unknown>, step: Step) {
  const sender = { principal: "clerk", occurredAt: step.occurredAt };
  if ("send" in step) return memory.send(...step.send, step.body, sender);
  if ("transact" in step) return memory.transact(step.transact, step.body, sender);
  if ("erase" in step) return memory.erase(...step.erase, sender);
  return memory.receive(step.receive, step.body, step.headers, step.receive === "provider" ? {} : sender);
}

function onNode(ask: Ask, step: Step) {
  const headers = step.occurredAt ? { "Phalanx-Occurred-At": new Date(step.occurredAt).toISOString() } : undefined;
  if ("send" in step) return ask(`aggregates/${step.send[0]}/${step.send[1]}/commands/${step.send[2]}`, step.body ?? {}, headers);
  if ("transact" in step) return ask(`transactions/${step.transact}`, step.body, headers);
  if ("erase" in step) return ask(`aggregates/${step.erase.join("/")}/erase`, {});
  return ask(`inbox/${step.receive}`, step.body, step.headers);
}

function rejectionOf(answer: any): string | null {
  if (answer.code) return answer.status === 422 ? answer.rejection : answer.code;
  const refused = answer.results?.[0]?.commands?.find((it: any) => it.outcome !== "accepted");
  return refused ? (refused.rejection ?? refused.outcome) : null;
}

const bare = ({ type, data }: any) => ({ type, data });

async function compareAggregate(memory: World<unknown>, ask: Ask, type: string, id: string) {
  const events = await ask(`aggregates/${type}/${id}/events`);
  assert.equal(events.code === "aggregate-erased", memory.isErased(type, id), `whether ${id} is erased`);
  assert.deepEqual(events.code ? [] : events.map(bare), memory.events(type, id));
  if (events.length > 0) assert.deepEqual((await ask(`aggregates/${type}/${id}`)).state, memory.state(type, id));
}

async function compareChecks(ask: Ask) {
  const memory: World<unknown> = world<{ api: number }[]>(edges);
  const differences: string[] = [];
  for (const [index, [schema, values]] of CASES.entries()) {
    for (const value of values) {
      const step: Step = { send: ["edge", "a", "Check"], body: { [index]: value } };
      const [kit, node] = [inWorld(memory, step).rejection, rejectionOf(await onNode(ask, step))];
      if (kit !== node) differences.push(JSON.stringify({ schema, value, kit, node }));
    }
  }
  assert.deepEqual(differences, []);
}

async function compareZones(ask: Ask) {
  const memory: World<unknown> = world<{ api: number }[]>(edges);
  for (const [index, zone] of ZONES.entries()) {
    for (const command of ["Plan", "Show"]) {
      const step: Step = { send: ["edge", `zone-${index}`, command], body: { zone } };
      if (rejectionOf(await onNode(ask, step))) assert.throws(() => inWorld(memory, step), /time zone/, `${command} in ${zone}`);
      else inWorld(memory, step).thenAccepted();
    }
  }
}

async function compareEqualBodies(ask: Ask) {
  const memory: World<unknown> = world<{ api: number }[]>(edges);
  const signature = { "X-Shopify-Hmac-Sha256": createHmac("sha256", SECRET).update("{}").digest("base64") };
  const deliveries = [["a", true, null], ["b", true, "event-conflict"], ["a", true, null], ["c", false, null], ["d", false, null]] as const;
  for (const [delivery, isSigned, expected] of deliveries) {
    assert.equal(rejectionOf(await ask("inbox/stock", {}, { delivery, ...(isSigned && signature) })), expected, `${delivery} on the node`);
    assert.equal(memory.receive("stock", {}, { delivery }, isSigned ? {} : { principal: "clerk" }).rejection, expected, `${delivery} in the world`);
  }
}

test("a story gives the same in the world and on a node", async (t) => {
  const [fake, real] = [new Provider(), new Provider()];
  const memory: World<unknown> = world<{ api: number }[]>(club, reports, rentals).endpoint("payments", (request) => fake.answer(request));
  const ask = await startNode(t, process.env.PHALANX ?? assert.fail("PHALANX must name the program"), real);
  // Keyed by id, because delivery is at least once.
  const published = new Map<string, object>();

  async function compare(step: Step) {
    const [expected, answer] = [inWorld(memory, step), await onNode(ask, step)];
    assert.equal(rejectionOf(answer), expected.rejection, JSON.stringify({ answer, expected: expected.rejection }));
    memory.advance(60_000);
    const [views, { events: letters }] = [VIEWS.map((name) => memory.view(name).rows), memory.publication("letters")];
    await eventually(async () => {
      await Promise.all(AGGREGATES.map(([type, id]) => compareAggregate(memory, ask, type, id)));
      assert.deepEqual(await Promise.all(VIEWS.map(async (name) => (await ask(`views/${name}`)).rows)), views);
      assert.deepEqual(real.requests, fake.requests);
      const { events, ack_token } = await ask("subscriptions/post/pull", {});
      for (const event of events) published.set(event.id, bare(event));
      if (events.length > 0) await ask("subscriptions/post/ack", { ack_token });
      assert.deepEqual([...published.values()], letters);
    });
  }

  for (const step of STORY) {
    t.diagnostic(JSON.stringify(step));
    await compare(step);
  }
  assert.deepEqual([real.requests.length, published.size], [3, 5]);
  await t.test("plain schemas take the same values", () => compareChecks(ask));
  await t.test("the same names are time zones", () => compareZones(ask));
  await t.test("equal bodies under other ids need a token", () => compareEqualBodies(ask));
});
