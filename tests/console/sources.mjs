// An operator repairs the source `bank`, which has the messages "13" and 20 for `a`, and some markup for `b`.
// The argument is the node's URL.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";

import { client, inBrowser, until } from "./browser.mjs";

const { ask, command } = client();
const MODULE = readFileSync(new URL("../api/outbox/sources/inboxes.js", import.meta.url), "utf8");

for (const id of ["a", "b"]) await command(`account/${id}`, "OpenAccount", { owner: id, currency: "EUR" });
const { exports } = await ask("GET", "/v1/modules/rust/contract");
const bank = MODULE.replace("api: 3,", () => `api: 3, imports: ${JSON.stringify(exports)},`);
await ask("PUT", "/v1/modules/bank", bank, "text/javascript");
await until("two messages are parked", async () => (await ask("GET", "/v1/sources/bank")).parked === 2);

await inBrowser(async ({ page, open, see, card, press, follow, confirm, tolerating, look }) => {
  await open("overview");
  await card("Health").getByRole("link", { name: "Parked messages of the source bank: 2" }).click();
  await see("the message cannot be read or mapped", card("Parked messages"));
  await see("up to date", card("Partitions"));
  await see(/Blocked\s*1/, card("Status"));
  await look("source");
  await follow("Sources");
  await see("deposits (nats)", card("All sources"));
  await look("sources");

  await follow("bank");
  await tolerating([409, 503], async () => {
    await press("Retry all");
    await see(/2 messages stayed parked.*not a number/);
    await ask("PUT", "/v1/modules/bank", bank.replace("acceptsText = false", "acceptsText = true"), "text/javascript");
    await ask("POST", "/v1/sources/bank/parked/0-1/retry");
  });
  await card("Parked messages").getByText("0-1", { exact: true }).waitFor({ state: "detached" });
  await see(/Blocked\s*0/, card("Status"));
  await press("Skip");
  await confirm("Skip");
  await card("Parked messages").waitFor({ state: "detached" });
  assert.equal(await page.locator("main b").count(), 0);
  await press("Pause");
  await press("Resume");
  await see("running", card("Status"));

  // A gap needs a broker that drops unread messages, so mock the status.
  const source = await ask("GET", "/v1/sources/bank");
  const stopped = { state: "stopped", reason: "the broker has dropped the offsets 9 to 19", lag: 31 };
  const json = { ...source, ...stopped, partitions: [{ ...source.partitions[0], ...stopped, has_gap: true }] };
  assert.equal(await page.getByRole("button", { name: "Accept the gap" }).count(), 0);
  await page.route("**/v1/sources/bank", (route) => route.fulfill({ json }));
  await see("31 messages", card("Partitions"));
  await press("Accept the gap");
  await see("offsets 9 to 19", page.getByRole("dialog"));
  await Promise.all([page.waitForRequest(/resume\?accept_gap=true$/), confirm("Accept")]);
  await see("Source bank was resumed.");
});
