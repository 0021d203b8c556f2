// Compares the node at the URL in its argument with the test kit and with plain Node.js.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { hash } from "node:crypto";

import { cases, refusals } from "./cases.js";
import module from "./module.js";
import { testkit } from "./sdk/src/testing.js";

const lab = testkit(module).aggregate("lab");

async function inNode(name) {
  const headers = { "Content-Type": "application/json", Prefer: "return=representation" };
  for (;;) {
    const response = await fetch(`${process.argv[2]}/v1/aggregates/lab/${name}/commands/Run`, { method: "POST", headers, body: JSON.stringify({ name }) });
    const body = await response.json();
    if (![503, 504].includes(response.status)) return body;
  }
}

// Run the refusals first, so that the cases detect any corrupted library cache.
for (const [name, [, , words]] of Object.entries(refusals)) {
  const { detail } = await inNode(name);
  assert.ok(detail?.includes(words), `${name} in the node: ${detail}`);
  assert.throws(() => lab.when("Run", { name }), (error) => error.message.includes(words), `${name} in the kit`);
}

const [times, results] = [{}, {}];
for (const name of Object.keys(cases)) {
  const { events, detail } = await inNode(name);
  assert.ok(events, `${name}: ${detail}`);
  ({ now: times[name], value: results[name] } = events[0].data);
}
for (const [name, now] of Object.entries(times)) {
  assert.deepEqual(lab.when("Run", { name }, { now }).events[0].data, { name, now, value: results[name] });
}
// Replays depend on the comparisons of Node.js 20, so they are pinned. Later versions make others for short arrays.
assert.equal(hash("sha256", String(results.sort)), "db385267e480860512c9a3818490fbac78bbbb55b1ce0d05fc346728f45e5601");
delete results.sort;
delete times.sort;
// Use a new process, because libraries cache their formatters.
const plain = execFileSync(process.execPath, ["plain.js", JSON.stringify(times)], { env: { TZ: "UTC", LC_ALL: "en_US.UTF-8" } });
assert.deepEqual(results, JSON.parse(plain));
