// Watches a switch from both ends. The arguments are the URLs of the source and of its standby.

import assert from "node:assert/strict";

import { client, inBrowser, until } from "./browser.mjs";

const standbyUrl = process.argv[3];
const [source, standby] = [client(), client(undefined, standbyUrl)];

await until("the standby listens", () => fetch(`${standbyUrl}/livez`).catch(() => null));

await inBrowser(async ({ page, open, see, card, tolerating, look }) => {
  // Neither a standby nor a sealed node is ready.
  await tolerating([503], async () => {
    await page.goto(`${standbyUrl}/#/backup`);
    await see("This cluster is a standby.");
    await see(/State\s*following/, card("Standby"));
    await see(/^Standby$/, page.locator(".health"));
    await look("standby");

    await open("backup");
    await see("following", card("Standby").getByRole("table"));
    assert.equal(await page.getByText("This cluster is").count(), 0);
    const { timeline } = await standby.ask("GET", "/v1/standby");
    const { seal } = await source.ask("POST", "/v1/cluster/seal", { standby: timeline });
    await see("This cluster is sealed.");
    await standby.ask("POST", "/v1/standby/promote", { seal });
    await page.reload();
    await see(`A standby (timeline ${timeline}) has taken over from this cluster.`, card("Standby"));
    await look("sealed");

    await page.goto(`${standbyUrl}/#/backup`);
    await see(/State\s*promoted/, card("Standby"));
    await page.getByText("This cluster is").waitFor({ state: "detached" });
  });
});
