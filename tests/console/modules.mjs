// Deploys a module repeatedly while the console is open, and uses what it defines. The argument is the node's URL.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";

import { client, inBrowser, until } from "./browser.mjs";

const { ask, command } = client();
const MARKUP = '<img src=x onerror="document.title=1"><b>seats</b>';
const FIRST = readFileSync(new URL("../../modules/examples/seats.js", import.meta.url), "utf8");
const SECOND = `// </pre>${MARKUP}\n${FIRST}`
  .replace('"Seats, and who holds them."', JSON.stringify(MARKUP))
  .replace("Expire: {", 'Release: { decide: () => [{ type: "Freed" }] },\n        Expire: {');
const PAYER = `
const pay = { transaction: "Pay", body: {} };
const ids = ["acme!a", "acme!b"];
export default {
  api: 3,
  aggregates: {
    payer: {
      initial: {},
      commands: { Start: { decide: () => [{ type: "Started" }] } },
      events: { Started: { evolve: (state) => state, effects: () => [pay, { ...pay, timer: "again", at: 0 }] } },
    },
  },
  transactions: {
    Pay: {
      participants: () => ids.map((id) => ({ type: "tally", id })),
      decide: () => ids.map((id) => ({ send: "tally", id, command: "Add", body: { amount: 1 } })),
    },
  },
};`;
const deploy = (source) => ask("PUT", "/v1/modules/seats", source, "text/javascript");

await inBrowser(async ({ page, open, see, card, press, follow, fill, choose, confirm, tolerating, look }) => {
  await open("modules");
  await see("No modules");
  await deploy(FIRST);
  await see("1 of 1", card("All modules"));

  // The module's type and view appear without a reload. The state is 404 until the first command.
  await follow("seat", card("All modules"));
  await see("No seat yet");
  await tolerating([404], async () => {
    await open("aggregates/seat/12a/commands");
    await fill("guest", "ada");

    // A deployment leaves a half-filled form alone.
    await deploy(SECOND);
    await see("A deployment has changed");
    await look("deployed");
    await press("Send");
    await see("ada", card("State"));
  });
  await press("Refresh this page");
  await choose("Command", "Release");
  await press("Dry run");
  await see("Freed", card("Send a command"));
  await follow("Effects", page.getByRole("main"));
  await see("Expire", card("Pending effects and timers"));
  await open("views/seats");
  await follow("12a", card("Rows"));
  await see("Held", card("Events"));

  // A new view column appears, although no aggregate type has changed.
  await open("views/seats");
  await see("12a", card("Rows"));
  await deploy(SECOND.replace('guest: "text" }', 'guest: "text", row: "integer" }').replace("meta.id, guest }", "meta.id, guest, row: 12 }"));
  await choose("Column", "row");

  await follow("Modules");
  await see("3 of 3");
  await see(MARKUP, card("All modules"));
  await look("modules");
  await follow("seats");
  await follow("Version 2");
  const source = card("Source").locator("pre").last();
  await see(MARKUP, source);
  await source.getByText("row: 12").waitFor({ state: "detached" });
  assert.equal(await source.textContent(), SECOND.trimEnd());
  await look("module");
  await follow("Version 1");
  await source.getByText(MARKUP).waitFor({ state: "detached" });
  await see("HOLD_MS", source);
  assert.equal(await source.textContent(), FIRST.trimEnd());

  await press("Activate version 1");
  await confirm("Activate");
  await page.getByRole("link", { name: "Version 1 active" }).waitFor();
  assert.equal(await page.locator("main img, main b").count(), 0);

  // Deploy a faulty version that logs output, with `keep_rows`, and then roll it back.
  const tally = readFileSync(new URL("../api/modules/js/tally.js", import.meta.url), "utf8");
  const wrong = tally.replace("state.total + data.amount", `(console.error(${JSON.stringify(MARKUP)}), 100)`).replace("?? 0", "?? 1");
  await ask("PUT", "/v1/modules/tally", tally, "text/javascript");
  await ask("PUT", "/v1/modules/tally?keep_rows=true", wrong, "text/javascript");
  await command("tally/a", "Add", { amount: 1 });
  await open("views");
  await see("kept rows", card("All views"));
  await open("modules/tally");
  await follow("Logs");
  await see(MARKUP, card("Logs"));
  await see("tally.js:18", card("Logs"));
  assert.equal(await page.locator("main img, main b").count(), 0);
  await look("module-logs");
  await follow("Versions");
  await follow("Version 1");
  await tolerating([409], async () => {
    await press("Activate version 1");
    await see("tally/a after event 1: 100 → 1", page.getByRole("dialog"));
    await look("module-refold");
    await confirm("Refold");
  });
  await page.getByRole("link", { name: "Version 1 active" }).waitFor();
  await see("done", card("Check against history"));
  await see("/total", card("Check against history"));

  // A real check of so few aggregates ends before the page could show it.
  const check = { state: "running", percent: 40, aggregates: 480, differing: 1, findings: [`tally/a: ${MARKUP}`], views: ["tally_totals"] };
  const json = { ...(await ask("GET", "/v1/modules/tally")), check };
  await page.route("**/v1/modules/tally", (route) => route.fulfill({ json }));
  for (const text of ["running, 40 %", MARKUP, "tally_totals"]) await see(text, card("Check against history"));
  await look("module-check");

  // The dialog of an activation asks for consent to show a field that `present` hides.
  const presenting = (/** @type {string} */ result) => tally.replace("initial:", `present: (state) => (${result}), presented: {}, initial:`).replaceAll("tally", "score");
  await ask("PUT", "/v1/modules/score", presenting("state"), "text/javascript");
  await command("score/a", "Add", { amount: 1 });
  await ask("PUT", "/v1/modules/score", presenting("{}"), "text/javascript");
  await page.reload();
  await open("modules/score?version=1");
  await tolerating([409], async () => {
    await press("Activate version 1");
    await see("would newly see `/total` of `score`", page.getByRole("dialog"));
    await confirm("Accept the loss");
  });
  await page.getByRole("link", { name: "Version 1 active" }).waitFor();

  // A chain has all events of the transactions that an effect and a timer have sent.
  const { exports } = await ask("GET", "/v1/modules/tally/contract");
  const imports = JSON.stringify(exports.filter((/** @type {{member?: string}} */ it) => it.member === "Add"));
  await ask("PUT", "/v1/modules/payer", PAYER.replace("api: 3,", () => `api: 3, imports: ${imports},`), "text/javascript");
  await command("payer/acme!p", "Start?wait=20s");
  await until("both transactions have run", async () => (await ask("GET", "/v1/aggregates/tally/acme!a/events")).length === 2);
  await open("aggregates/tally/acme!a/causes?at=1");
  await page.reload();
  await see("5 events around event 1");
  assert.equal(await page.getByText("One transaction stored events of tally/acme!a, tally/acme!b.").count(), 2);
  assert.equal(await page.getByText("This is only part of the chain").count(), 0);

  // An import leads to its owner.
  await open("modules/payer");
  await follow("tally.aggregates.tally.commands.Add", card("Exports and imports"));
  await see("tally.views.tally_totals", card("Exports and imports"));
});
