// Every invoice is charged once and every refund counted once, under kills and a deployment, lost replies and repeated webhooks.

import assert from "node:assert/strict";
import { cpSync, readFileSync, writeFileSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { accepted, eventually, startCluster } from "./cluster.mjs";

const TEAMS = Array.from({ length: 12 }, (_, n) => `t-${n}`);
const DECLINED = "t-0";

function edit(file, old, text) {
  const source = readFileSync(`hasty/${file}`, "utf8");
  assert(source.includes(old), old);
  writeFileSync(`hasty/${file}`, source.replace(old, text));
}

// A month lasts a second. The example's own tests have the real calendar.
cpSync("src", "hasty", { recursive: true });
edit("billing.ts", '"0 3 1 * *"', '"* * * * * *"');
edit("billing.ts", '"yyyy-MM"', '"dd-HHmmss"');
const { nodes, provider, phalanx, as } = await startCluster("hasty/teams.ts");
const { charges } = provider;

const ada = as("ada");
await accepted(ada.aggregate("person", "ada").send("Register", { name: "Ada" }));
for (const [n, team] of TEAMS.entries()) {
  await accepted(ada.transaction("CreateTeam", { team, name: team, owner: "ada", seats: team === DECLINED ? 100 : n, zone: "Asia/Kathmandu" }));
}

// A refund often arrives before the retry of a charge whose reply was lost.
const refunds = [];
const refunding = setInterval(() => charges.length > 0 && refunds.push(provider.refund(charges.at(-1), 1)), 400);

async function everyTeamIsCharged(seatCents) {
  const seen = charges.length;
  const isCharged = (team, seats) => charges.slice(seen).some(({ invoice, amount }) => invoice.startsWith(`${team}!`) && amount === seats * seatCents);
  await eventually(() => assert.deepEqual(TEAMS.filter((team, n) => !isCharged(team, n)), [DECLINED]));
}

await everyTeamIsCharged(900);
edit("price.ts", "SEAT_CENTS = 900", "SEAT_CENTS = 1100");
for (const node of nodes) {
  // Kill the node while a call is in flight.
  await new Promise((resolve) => provider.server.once("request", resolve));
  await node.kill();
  if (node === nodes[0]) await phalanx(nodes[1], "deploy", "hasty/teams.ts");
  await everyTeamIsCharged(1100);
  await node.start();
}
clearInterval(refunding);
await Promise.all(refunds);

// The owner's erasure cancels all subscriptions.
await phalanx(nodes[0], "erase", "person/ada");
const admin = as("admin");
await eventually(async () => assert.equal((await admin.view("plans").list({ seats: 0 })).rows.length, TEAMS.length));

const billed = [];
let cancelled = 0;
for await (const { type, subject, data } of admin.events({ aggregateType: "subscription" })) {
  if (type === "Billed") billed.push({ id: subject.replace("main", data.month), ...data });
  if (type === "Cancelled" && ++cancelled === TEAMS.length) break;
}
const payable = billed.filter(({ id }) => !id.startsWith(`${DECLINED}!`));
const assertChargedOnce = () =>
  assert.deepEqual(charges.map(({ invoice, amount }) => `${invoice} ${amount}`).toSorted(), payable.map(({ id, cents }) => `${id} ${cents}`).toSorted());
await eventually(assertChargedOnce);

const [expected, revenue] = [{}, {}];
for (const { id, month } of billed) {
  const charge = charges.find(({ invoice }) => invoice === id);
  expected[id] = charge ? ["paid", charge.id, charge.amount - charge.refunded] : ["declined", "", 0];
  revenue[month] = (revenue[month] ?? 0) + expected[id][2];
}
for (const node of nodes) {
  const invoices = as("admin", node.url).view("invoices");
  await eventually(async () => {
    const found = {};
    for await (const row of invoices.rows()) found[row.id] = [row.status, row.charge, row.revenue];
    assert.deepEqual(found, expected);
  });
  const { groups } = await invoices.group({ by: ["month"], select: ["sum:revenue"] });
  assert.deepEqual(Object.fromEntries(groups.map(({ by, sum }) => [by.month, sum.revenue])), revenue);
}
// No timer is left.
await setTimeout(1500);
assertChargedOnce();
assert(refunds.length > 0);
console.log(`MEASURED ${charges.length} charges and ${refunds.length} refunds, each made once`);
process.exit(0);
