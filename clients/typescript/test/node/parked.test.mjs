// Reads of a view that has a parked event.

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect } from "../../dist/index.js";
import { TIMEOUT_MS, startNode, until } from "./harness.mjs";

const MODULE = `
const schema = { type: "object", properties: { cents: { type: "integer" } }, required: ["cents"] };
const row = ({ cents }) => { if (cents > 1000) throw new Error("too much"); return { cents }; };
export default {
  api: 3,
  aggregates: { jar: {
    initial: { cents: 0 },
    commands: { Fill: { schema, decide: (_state, data) => [{ type: "Filled", data }] } },
    events: { Filled: { schema, evolve: (_state, data) => data } },
  } },
  views: { jars: { from: "jar", key: "id", columns: { id: "text", cents: "integer" }, row } },
};`;

test("a parked event fails a row and a sum at once, and a live sum returns by itself", { timeout: TIMEOUT_MS }, async (t) => {
  const urls = await startNode(t);
  const deployed = await fetch(`${urls}/v1/modules/jars`, { method: "PUT", headers: { "Content-Type": "text/javascript" }, body: MODULE });
  assert.equal(deployed.status, 201);
  const db = connect({ urls, onError: () => {} });
  const [jars, sum] = [db.view("jars"), { select: ["sum:cents"] }];
  await db.aggregate("jar", "a").send("Fill", { cents: 1001 });
  await db.aggregate("jar", "b").send("Fill", { cents: 5 });
  const stale = { allowStale: true };
  await until("the event is parked", async () => (await jars.list({}, stale)).lag.dead_letters === 1);

  for (const read of [() => jars.get("a", stale), () => jars.group(sum, stale), () => jars.csv({}, stale)]) {
    await assert.rejects(read, { code: "view-behind", retryable: false });
  }
  assert.equal((await jars.get("b")).cents, 5);
  assert.equal((await jars.list({ "page[count]": true }, stale)).total, null);
  assert.equal((await jars.group(sum, { ...stale, maxLagMs: 3_600_000 })).groups[0].sum.cents, 5);

  const live = jars.liveGroups(sum);
  t.after(live.subscribe(() => {}));
  await until("the live sum is refused", () => live.getSnapshot().error?.code === "view-behind");
  await db.aggregate("jar", "a").send("Fill", { cents: 1 });
  await until("the live sum is back", () => live.getSnapshot().groups?.[0].sum.cents === 6);
});
