// An operator repairs a source. The argument is the node's URL. The routes of sources are mocked, so no broker is needed.

import assert from "node:assert/strict";

import { inBrowser } from "./browser.mjs";

let progress = { state: "failing", reason: "the broker is unreachable", lag: null };
let parked = ["0-3", "0-5", "0-8"].map((id) => ({ id, reason: `<b>${id}</b> is not JSON`, parked_at: "2026-01-01T00:00:00Z" }));
const actions = [];

function answer(method, path) {
  if (method === "POST") actions.push(path.replace("/bank/", ""));
  if (path.endsWith("0-3/retry")) return { status: 409, json: { title: "The retry failed", detail: "it is still not JSON" } };
  if (path.endsWith("/pause")) progress = { state: "paused", reason: "an operator paused it", lag: 0 };
  if (path.includes("/resume")) progress = { state: "running", reason: null, lag: 0 };
  parked = parked.filter(({ id }) => !path.includes(id));
  const partitions = [{ partition: 0, offset: 9, end: null, has_gap: false, ...progress }];
  const source = { name: "bank", kind: "kafka", topic: "payments", inbox: "payments", node: 1, parked: parked.length, partitions, ...progress };
  return { json: { "": { sources: [source] }, "/bank/parked": { parked } }[path] ?? source };
}

await inBrowser(async ({ page, open, see, card, press, follow, confirm, tolerating, look }) => {
  await page.route(/\/v1\/sources/, (route, request) => route.fulfill(answer(request.method(), request.url().split("/v1/sources")[1])));
  const reasons = [{ code: "source-parked", detail: "parked messages of the source `bank`: 3", remedy: "", nodes: [], name: "bank" }];
  await page.route("**/v1/doctor?*", (route) => route.fulfill({ json: { findings: [], searching: false, verdict: "degraded", reasons } }));
  await open("overview");
  await follow("Parked messages of the source bank: 3.");
  await see("the broker is unreachable", card("Status"));
  await follow("Sources");
  await see("unknown", card("All sources"));
  await look("sources");

  progress = { state: "stopped", reason: "message 0-9: the parked list is full", lag: 1 };
  await follow("bank");
  await see(/list is full/, card("Status"));
  assert.equal(await page.getByRole("button", { name: "Accept the gap" }).count(), 0);

  progress = { state: "stopped", reason: "the broker has dropped the offsets 9 to 19", lag: 31, has_gap: true };
  await see("31 messages", card("Partitions"));
  await see("<b>0-3</b> is not JSON", card("Parked messages"));
  await look("source");
  await press("Accept the gap");
  await see("offsets 9 to 19", page.getByRole("dialog"));
  await confirm("Accept");
  await see("up to date", card("Status"));

  await tolerating([409], async () => {
    await press("Retry all");
    await see(/1 message stayed parked.*still not JSON/);
    await card("Parked messages").getByText("0-8", { exact: true }).waitFor({ state: "detached" });
  });
  await press("Skip");
  await confirm("Skip");
  await card("Parked messages").waitFor({ state: "detached" });
  await press("Pause");
  await press("Resume");
  await see("running", card("Status"));
  assert.deepEqual(actions, ["resume?accept_gap=true", "parked/0-3/retry", "parked/0-5/retry", "parked/0-8/retry", "parked/0-3/skip", "pause", "resume"]);
});
