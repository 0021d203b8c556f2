// Operates three nodes from node 1's console. The arguments are its URL, and the process ids of nodes 3, 2 and 1.

import assert from "node:assert/strict";

import { client, inBrowser, until } from "./browser.mjs";

const [third, second, first] = process.argv.slice(3).map(Number);
const { ask, command } = client();
const leads = async (id) => (await ask("GET", "/v1/shards")).shards.filter((shard) => shard.leader === id).length;

await inBrowser(async ({ page, part, open, see, card, press, follow, confirm, tolerating, look }) => {
  // A busy machine may have an election at any time.
  await tolerating([503, 504], async () => {
    await command("account/a", "OpenAccount", { owner: "Ada", currency: "EUR" });
    await open("");
    await see("Healthy", card("Health"));
    await until("the chart shows a latency", async () => {
      await command("account/a", "Deposit", { amount_cents: 1 });
      return /\d/.test(await page.getByRole("figure", { name: "Latency, p99" }).locator("strong").innerText());
    });
    await see("whole cluster", page.getByRole("figure", { name: "Commands" }));
    await look("overview");

    await open("backup");
    await see("running", card("Shards"));
    await look("backup");

    // With effects.max_depth = 1, the deposit of a transfer is parked.
    for (const id of ["retried", "discarded", "rejected"]) {
      await command(`account/${id}`, "OpenAccount", { owner: id, currency: "EUR" });
      await command(`account/${id}`, "Deposit", { amount_cents: 100 });
      await command(`transfer/${id}`, "StartTransfer", { from: id, to: "a", amount_cents: 100 });
    }
    await open("");
    await follow("Parked effects: 3.");
    await see("may be a loop");
    await look("parked");
    await press("Skip", page.getByRole("row", { name: "transfer/discarded" }));
    await confirm("Skip");
    await page.getByRole("row", { name: "transfer/discarded" }).waitFor({ state: "detached" });
    await press("Reject", page.getByRole("row", { name: "transfer/rejected" }));
    await confirm("Reject");
    await page.getByRole("row", { name: "transfer/rejected" }).waitFor({ state: "detached" });
    await until("the rejected transfer is refunded", async () => (await ask("GET", "/v1/aggregates/transfer/rejected/events")).length === 4);
    await press("Retry");
    await see("Nothing is parked");
    for (const verb of ["Retry all", "Skip all"]) {
      await command(`transfer/${verb.replace(" ", "-")}`, "StartTransfer", { from: "a", to: "retried", amount_cents: 1 });
      await see("may be a loop");
      await press(verb);
      if (verb === "Skip all") await confirm(verb);
      await see("Nothing is parked");
    }
    await until("the transfer of “Retry all” ends", async () => (await ask("GET", "/v1/aggregates/transfer/Retry-all/events")).length === 3);
    await command("account/retried", "Deposit?delay=30d", { amount_cents: 1 });
    await follow("Scheduled");
    await see("account/retried");
    await until("the retried transfer ends", async () => (await ask("GET", "/v1/aggregates/transfer/retried/events")).length === 3);
    await open("");
    await see("Healthy", card("Health"));

    await part("a view that is paused on another node", async () => {
      await ask("POST", "/v1/projections/accounts/pause?node=2");
      await open("views/accounts");
      await see("running", card("Projection on node 1"));
      await open("");
      await follow("Node 2: the view accounts is paused.");
      await see("paused", card("Projection on node 2"));
      await look("paused-elsewhere");

      // The page of node 1's copy leads there too.
      await open("views/accounts");
      await follow("Node 2: the view accounts is paused.");
      await press("Resume", card("Projection on node 2"));
      await see("running", card("Projection on node 2"));
    });
    await open("");

    await press("Drain node 2");
    await press("Cancel");
    assert.equal((await ask("GET", "/v1/cluster")).members[1].role, "serving");
    await press("Drain node 2");
    await look("confirmation");
    await confirm("Drain");
    await see("Node 2: the member is draining.", card("Health"));
    await until("node 2 leads nothing", async () => (await leads(2)) === 0);
    await page.getByRole("button", { name: /^Transfer shard \d+ to node 3$/ }).first().click();
    await confirm("Transfer");
    await see(/Node 3 leads shard \d/);
    await press("Undrain node 2");
    await see("Node 2 may lead again.");

    await page.getByRole("img", { name: /on node 3: leader/ }).first().waitFor();
    process.kill(third, "SIGKILL");
    await see("Node 3: seen from node 1, the member does not answer", card("Health"));
    await see("moved from node 3", card("Leader changes"));
    await see("Degraded", card("Health"));
    assert.match(await page.title(), /^(Degraded|Unavailable)/);
    await see("without node 3", page.getByRole("figure", { name: "Commands" }));
    await look("killed");

    await ask("PUT", "/v1/subscriptions/billing", { publication: "payments", start: "start" });

    // After the second kill, node 1 still believes that it leads some shards, but has no quorum.
    await until("node 1 leads something", async () => (await leads(1)) > 0);
    process.kill(second, "SIGKILL");
    await see("cannot reach a majority of the voters of the shards [0, 1, 2, 3]", card("Health"));
    assert.equal(await page.getByRole("img", { name: /on node 1: leader/ }).count(), 0);
    await part("one reason for each cause", async () => {
      await see("Node 2: seen from node 1, the member does not answer", card("Health"));
      const reasons = await card("Health").getByRole("listitem").allTextContents();
      assert.deepEqual(reasons.filter((text) => !/seen from node 1|cannot reach a majority|^Advice/.test(text)), []);
      assert(reasons.length <= 3, reasons.join("\n"));
    });
    await look("no-quorum");

    await tolerating([502], async () => {
      process.kill(first, "SIGKILL");
      await see("No connection", card("Health"));
      await look("failing-overview");
      for (const address of ["aggregates", "aggregates/account/a", "events", "events/past", "sagas", "views/accounts", "effects", "subscriptions", "backup", "audit"]) {
        await open(address);
        await see("status 502", page.getByRole("alert"));
        await look(`failing-${address.replaceAll("/", "-")}`);
      }
      await page.close();
    });
  });
});
