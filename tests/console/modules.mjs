// Deploys a module repeatedly while the console is open, and uses what it defines. The argument is the node's URL.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";

import { client, inBrowser } from "./browser.mjs";

const { ask } = client();
const MARKUP = '<img src=x onerror="document.title=1"><b>seats</b>';
const FIRST = readFileSync(new URL("../../modules/examples/seats.js", import.meta.url), "utf8");
const SECOND = `// </pre>${MARKUP}\n${FIRST}`
  .replace('"Seats, and who holds them."', JSON.stringify(MARKUP))
  .replace("Expire: {", 'Release: { decide: () => [{ type: "Freed" }] },\n        Expire: {');
const deploy = (source) => ask("PUT", "/v1/modules/seats", source, "text/javascript");

await inBrowser(async ({ page, open, see, card, press, follow, fill, choose, tolerating, look }) => {
  await open("modules");
  await see("No modules");
  await deploy(FIRST);
  await see("1 of 1", card("All modules"));

  // Its type and its view appear without a reload. The state is 404 until the first command.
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

  // A new column changes no type.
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

  await ask("POST", "/v1/modules/seats/activate", { version: 1 });
  await page.getByRole("link", { name: "Version 1 active" }).waitFor();
  assert.equal(await page.locator("main img, main b").count(), 0);
});
