// Erases an account on one node, follows its purge, and asks the doctor. The argument is the node's URL.

import assert from "node:assert/strict";

import { client, inBrowser } from "./browser.mjs";

const { ask, command } = client();

for (const id of ["ada", "bob"]) await command(`account/${id}`, "OpenAccount", { owner: `Owner of ${id}`, currency: "EUR" });

await inBrowser(async ({ page, open, see, card, press, confirm, tolerating, look }) => {
  // Expected: 404 for the erasure's status beforehand, 409 for a refused erasure, 410 for later reads.
  await tolerating([404, 409, 410], async () => {
    await open("aggregates/account/ada/erasure");
    await press("Erase", card("Erasure"));
    await confirm("Erase");
    await see("the account is open");

    // Nothing happens without the confirmation.
    await command("account/ada", "CloseAccount");
    await press("Erase", card("Erasure"));
    await see("Erase account/ada?");
    await confirm("Cancel");
    assert.equal((await ask("GET", "/v1/aggregates/account/ada/events")).length, 2);

    await press("Erase", card("Erasure"));
    await confirm("Erase");
    await see("No purge has included this aggregate yet.", card("Erasure"));
    await look("erased");
    await press("Purge now");
    await confirm("Purge");
    await see("This aggregate's data has been removed from every member and from the backup.", card("Erasure"));
    await look("purged");

    // A displayed state disappears when its aggregate is erased.
    await command("account/bob", "CloseAccount");
    await open("aggregates/account/bob/commands");
    await see("Owner of bob", card("State"));
    await ask("POST", "/v1/aggregates/account/bob/erase");
    await see("aggregate-erased", card("State"));
    assert.equal(await page.getByText("Owner of bob").count(), 0);

    // Leave the erased aggregate's page, which would keep polling.
    await open("purges");
    await see(/Awaiting the next purge\s*1/, card("Pending purges"));
  });
  await look("purges");
  await press("Purge now");
  await confirm("Purge");
  await see("All erased aggregates have been purged.", card("Pending purges"));

  await ask("POST", "/v1/effects/pause");
  await open("doctor");
  await see("no-backup", card("Findings"));
  await see("phalanx effects resume", card("Findings"));
  await look("doctor");
  await ask("POST", "/v1/effects/resume");
  await press("Check again");
  await page.getByText("effects-paused").waitFor({ state: "detached" });
  await see("no-backup", card("Findings"));

  // This node has no standby and no policy, so those two responses are mocked.
  const mock = async (path, fields) => {
    const json = { ...(await ask("GET", path)), ...fields };
    await page.route((url) => url.href.endsWith(path), (route) => route.fulfill({ json }));
  };
  await mock("/v1/erasures", { waiting_for: ["standby-1"] });
  await open("purges");
  await see("has not confirmed the purge", card("Pending purges"));

  // A scheduled erasure is listed and cancelled with `erase:`, not `command:`.
  await command("account/cy", "OpenAccount", { owner: "Cy", currency: "EUR" });
  await ask("POST", "/v1/aggregates/account/cy/erase?delay=30d");
  await mock("/v1/whoami?permissions=true", { permissions: ["history:account/*", "erase:account/*"] });
  await open("aggregates/account/cy/effects");
  await page.reload();
  await press("Cancel", card("Scheduled commands"));
  await confirm("Cancel the command");
  await see("Nothing is scheduled");
});
