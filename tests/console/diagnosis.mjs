// Looks for what went wrong on one node, in a browser whose time zone is not UTC. The argument is the node's URL.

import assert from "node:assert/strict";

import { client, inBrowser, until } from "./browser.mjs";

const { ask, command } = client();

await command("account/ada", "OpenAccount", { owner: "Ada Lovelace", currency: "EUR" });
await command("account/ada", "Deposit", { amount_cents: 40_000 });
await command("account/bob", "OpenAccount", { owner: "Bob <b>Byron</b>", currency: "EUR" });
await command("transfer/paid", "StartTransfer?wait=20s", { from: "ada", to: "bob", amount_cents: 100 });
await command("transfer/refunded", "StartTransfer?wait=20s", { from: "ada", to: "nobody", amount_cents: 2500 });
await command("customer/c-1", "RegisterCustomer?wait=20s", { name: "Ada", email: "ada@example.com" });
await command("customer/c-2", "RegisterCustomer?wait=20s", { name: "Eve", email: "ada@example.com" });
const { schedule_id: schedule } = await command("account/ada", "Withdraw?at=2036-06-02T07:00:00Z", { amount_cents: 1250 });

await inBrowser(async ({ page, open, see, card, press, follow, fill, choose, confirm, look }) => {
  const rows = (name) => card(name).locator("tbody tr");
  const hasRows = (name, count) => until(`${name} has ${count} rows`, async () => (await rows(name).count()) === count);

  // A scheduled withdrawal shows its account, its amount and its zone, wherever it appears.
  for (const [address, name] of [["effects", "Pending effects and timers"], ["effects?state=scheduled", "Scheduled commands"], ["aggregates/account/ada/effects", "Scheduled commands"]]) {
    await open(address);
    for (const text of ["Withdraw", "account/ada", "(12.50)", "2036-06-02 09:00:00 UTC+02:00"]) await see(text, card(name));
    assert.equal(await page.getByText("_schedule").count(), 0);
    await look(`schedule-${address.replace(/\W+/g, "-")}`);
  }
  await press("Cancel");
  await confirm("Keep it");
  assert.equal((await ask("GET", `/v1/scheduled/${schedule}`)).status, "pending");
  await press("Cancel");
  await confirm("Cancel the command");
  await see("Nothing is scheduled");
  assert.equal((await ask("GET", `/v1/scheduled/${schedule}`)).status, "cancelled");

  // Navigate from the failed sagas to the rejected step.
  await follow("Sagas");
  await hasRows("Find sagas", 4);
  await look("sagas");
  await choose("Aggregate type", "transfer");
  await choose("Status", "rejected");
  await press("Search");
  await hasRows("Find sagas", 1);
  await see("TransferRefunded", card("Find sagas"));
  await see("account-not-open", card("Find sagas"));
  await follow("Steps");
  await see("rejected: account-not-open", card("Steps"));
  assert.deepEqual(await page.locator(".saga .name").allTextContents(),
    ["TransferStarted", "MoneyWithdrawn", "TransferDebited", "Deposit", "RefundStarted", "MoneyDeposited", "TransferRefunded"]);
  assert.equal(await page.locator(".saga .arrow").count(), 6);
  await look("refunded-saga");

  // Find the saga's events by correlation id, and open one as JSON.
  await follow("Search by its correlation id");
  await hasRows("Past events", 6);
  await see("TransferRefunded", rows("Past events").first());
  await look("past-events");
  await press("JSON of transfer/refunded/1");
  assert.equal(JSON.parse(await page.getByRole("dialog").locator("pre").innerText()).data.to, "nobody");
  await look("json");
  await confirm("Close");

  // Search by type, and by a time in the browser's zone.
  await open("events/past");
  await page.getByText("AccountOpened", { exact: true }).last().waitFor();
  await choose("Aggregate type", "account");
  await choose("Event type", "AccountOpened");
  await press("Search");
  await hasRows("Past events", 2);
  assert.equal(await page.locator("main b").count(), 0);
  await fill("From", "2036-06-02T09:00");
  await press("Search");
  await see("Nothing found");
  assert.match(decodeURIComponent(page.url()), /since=2036-06-02T07:00:00/);

  await open("aggregates/customer/c-2/causes");
  await see("rejected: value-taken", card("Steps"));
  await see("a unique value", card("Steps"));
  await look("claim");

  await open("views/accounts");
  await hasRows("Rows", 2);
  await fill("Search owner", "LOVELACE");
  await press("Search");
  await see("1 row ·", card("Rows"));
  await hasRows("Rows", 1);
  await see("Ada Lovelace", rows("Rows"));
  await look("view-search");
});
