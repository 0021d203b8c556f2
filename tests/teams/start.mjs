// `npm start` serves a working page, and writes the types against which the example checks.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { browser, errors, open } from "./browser.mjs";
import { PORTS, eventually, run } from "./cluster.mjs";

const [API_PORT, PROVIDER_PORT, WEB_PORT] = PORTS;
const env = { ...process.env, API_PORT, PROVIDER_PORT, WEB_PORT };
const started = spawn("npm", ["start", "--", "--reset"], { env, detached: true, stdio: ["ignore", "pipe", "pipe"] });
process.on("exit", () => process.kill(-started.pid, "SIGKILL"));
let printed = "";
for (const output of [started.stdout, started.stderr]) output.on("data", (text) => (printed += text));
const find = (pattern) => eventually(() => printed.match(pattern) ?? assert.fail(printed));

const ada = await open((await find(/(http\S+user=ada\S+)\n/))[1]);
await ada.submit("Your name", "Ada");
await ada.submit("New team", "Atlas");
await ada.submit("New document", "Plan");
await ada.see("€18.00");
await ada.page.locator('[aria-busy="false"]').waitFor();

const [, key, body, refunds] = await find(/Authorization: (.+)' -d (\S+) (\S+)\n/);
assert((await fetch(refunds, { method: "POST", headers: { Authorization: key }, body })).ok);
await ada.see("€15.00");
const [, token, report] = await find(/Authorization: (.+)' '(.+)'/);
const { groups } = await eventually(async () => {
  const reply = await fetch(report, { headers: { Authorization: token } });
  return reply.ok ? reply.json() : assert.fail(await reply.text());
});
assert.equal(groups[0].sum.revenue, 1500);
assert.deepEqual(errors, []);
await browser.close();

await find(/wrote the types/);
await run("npm", ["run", "check"]);
await run("npm", ["test"]);
process.exit(0);
