// Resolves parked events on a node with a policy, whose views are in SQLite or PostgreSQL. The argument is its URL.

import assert from "node:assert/strict";

import { client, inBrowser, until } from "./browser.mjs";
import { jars } from "./jars.mjs";

const token = (role) => `${role}-token-of-the-console-test`;
const { ask, command } = client(token("admin"));
const parked = async (view) => (await ask("GET", `/v1/projections/${view}/dead-letters`)).dead_letters;

await ask("PUT", "/v1/modules/jars", jars(), "text/javascript");
await command("jar/whole", "Add", { amount: 5 });
await until("the view has a row", async () => (await ask("GET", "/v1/views/jar_totals")).rows.length);
for (const amount of [1, -10, 2, -20, -30, 3]) await command("jar/a", "Add", { amount });
for (const view of ["jar_totals", "jar_states"]) await until(`${view} has parked an event`, async () => (await parked(view)).length);

await inBrowser(async ({ page, part, open, see, card, press, follow, fill, confirm, look }) => {
  const openAs = async (role, address) => {
    await open(address);
    await page.evaluate(() => sessionStorage.clear());
    await page.reload();
    await fill("Token", token(role));
    await page.keyboard.press("Enter");
  };

  await part("a list, without `operate`", async () => {
    await openAs("teller", "views/jar_totals");
    await see("whole", card("Rows"));
    await see("the view has parked the events of 1 aggregate", card("Rows"));
    await look("parked-list");
  });

  await part("a skip, after which a later event is parked", async () => {
    await openAs("admin", "views/jar_totals");
    await see("held back by parked events");
    assert.equal(await page.getByText("up to date").count(), 0);
    await press("Skip");
    await confirm("Skip");
    await see(/Event 2 of jar\/a was skipped\. Now event 4 is parked: .*cannot take -20/);
    await see("Added (4)", card("Parked events"));
    await look("skipped");
  });

  await part("skip all", async () => {
    await open("views/jar_totals");
    await press("Skip all");
    await confirm("Skip all");
    await card("Parked events").waitFor({ state: "detached" });
    await see("Skipped 2 events.");
    await see("The rows lack 3 skipped events.");
    await see(/^6$/, card("Rows"));
    assert.equal(await page.getByText("has parked the events").count(), 0);
  });

  await part("a view of states", async () => {
    await open("views/jar_states");
    await see("cannot take", card("Parked events"));
    assert.equal(await card("Parked events").getByRole("button", { name: "Skip" }).count(), 0);
    await see("Send a command after which the state gives a valid row", card("Parked events"));
    await look("parked-state");
  });

  await part("the doctor on a view of states", async () => {
    await open("doctor");
    const advice = await page.getByRole("row", { name: "jar_states" }).innerText();
    assert.doesNotMatch(advice, /skip/);
    assert.match(advice, /Send a command after which the state gives a valid row/);
    await command("jar/a", "Add", { amount: 100 });
    await follow("Overview");
    await see("Healthy", card("Health"));
  });

  await part("pausing and rebuilding", async () => {
    await open("views/jar_states");
    if ((await ask("GET", "/v1/projections")).store.kind === "postgres") await see(/Node 1 fills shard/);
    await press("Pause");
    await press("Resume");
    await see("View jar_states is running.");
    const { build } = await ask("GET", "/v1/projections/jar_states");
    await press("Rebuild");
    await confirm("Rebuild");
    await until("the view is rebuilt", async () => (await ask("GET", "/v1/projections/jar_states")).build > build);
    await see(/^46$/, card("Rows"));
    await look("rebuilt");
  });
});
