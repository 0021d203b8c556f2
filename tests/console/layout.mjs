// Pages fit a laptop screen even with very long ids and a large module. The argument is the node's URL.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";

import { client, inBrowser } from "./browser.mjs";

const { ask, command } = client();
const TEAM = "3f2a9c1e-7b4d-4e8a-9c55-0d1e2f3a4b5c";
const ID = `${TEAM}!9b1deb4d-3b7d-4bad-9bdd-2b0d7b3dcb6d`;
const SOURCE = `${"// A line of a library.\n".repeat(6000)}
const schema = { type: "object", properties: { team: { type: "string" } }, required: ["team"] };
const fail = () => { throw new Error("out of order"); };
export default {
  api: 3,
  aggregates: {
    invitation: {
      initial: { team: "" },
      commands: {
        Invite: { schema, decide: (state, data) => [{ type: "Invited", data }] },
        Close: { schema, decide: () => [] },
        Fail: { schema, decide: fail },
      },
      events: {
        Invited: {
          schema,
          evolve: (state, data) => data,
          effects: (state, body, { id, now }) => [
            { timer: "expiry-" + body.team, at: now + 86400000, command: "Close", body },
            { send: "invitation", id: id + "0", command: "Fail", body },
          ],
        },
      },
    },
  },
  views: {
    invitations: { from: "invitation", key: "id", columns: { id: "text", team: "text" } },
    broken: { scope: "aggregate", key: "id", columns: { id: "text" }, on: { invitation: { Invited: fail } } },
  },
  transactions: { JoinTeam: { participants: () => [], decide: () => [] } },
  inboxes: { provider: { id: (event) => event.id, map: () => [] } },
  calls: { charge: { endpoint: "payments", schema, request: () => ({ path: "/" }), response: () => ({ output: null }) } },
};`;

/** Runs in the page. @returns {string[]} */
function layoutFaults() {
  const clipped = [...document.querySelectorAll("html, .table")].filter((box) => box.scrollWidth > box.clientWidth);
  const wrapped = [...document.querySelectorAll("td .id")].filter((id) => id.getBoundingClientRect().height > 66);
  return [...clipped.map((box) => `${box.scrollWidth - box.clientWidth} px are hidden`), ...wrapped.map(() => "an id has over three lines")];
}

await ask("PUT", "/v1/modules/teams", SOURCE, "text/javascript");
await command(`invitation/${ID}`, "Invite", { team: TEAM });
await command(`invitation/${ID}`, "Close?delay=1h", { team: TEAM });

await inBrowser(async ({ page, open, see, card, press, follow, look }) => {
  const faults = [];
  const tabs = ["timeline", "causes", "effects"].map((tab) => `aggregates/invitation/${ID}/${tab}`);
  const effects = ["parked", "pending", "scheduled"].map((state) => `effects?state=${state}`);
  for (const address of [...effects, "events", "sagas", "views/invitations", "views/broken", ...tabs, "events/past"]) {
    await page.setViewportSize({ width: 1360, height: 760 });
    await open("modules");
    await see("1 of 1");
    await open(address);
    await see(TEAM, page.locator("td, .timeline"));
    faults.push(...(await page.evaluate(layoutFaults)).map((fault) => `${address}: ${fault}`));
    if (!faults.length) await look(`long-${address.replace(ID, "").replace(/\W+/g, "-")}`);
  }
  assert.deepEqual(faults, []);
  await page.locator("td a.id").first().selectText();
  assert.equal(await page.evaluate(() => String(getSelection())), `invitation/${ID}`);

  await open("modules/teams");
  await see("Version 1", card("Source"));
  assert(await page.evaluate(() => document.documentElement.scrollHeight < 2000), "the module's page prints its bundle");
  for (const name of ["JoinTeam", "provider", "charge"]) await see(name, card("Active version"));
  await look("module-large");
  const [download] = await Promise.all([page.waitForEvent("download"), press("Download")]);
  assert.equal(readFileSync(await download.path(), "utf8"), SOURCE);
  await follow("JoinTeam");
  await card("Run a transaction").waitFor();
});
