// The example page in Chromium. With EXAMPLE_SCREENSHOTS, it saves pictures into that folder.

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect } from "../../dist/index.js";
import { TIMEOUT_MS, openBrowser, servePackage, startNode, until } from "./harness.mjs";

const OWNER = "<b>Ada</b>";

test("the example goes offline, queues, reloads and comes back", { timeout: TIMEOUT_MS }, async (t) => {
  const site = await servePackage(t);
  const node = await startNode(t, { HTTP__ALLOWED_ORIGINS: site.url });
  const browser = await openBrowser(t);
  const context = await browser.newContext({ viewport: { width: 760, height: 560 } });
  const errors = [];
  context.on("weberror", (error) => errors.push(error.error()));
  const [page, otherTab] = [await context.newPage(), await context.newPage()];
  const press = (name) => page.getByRole("button", { name, exact: true }).first().click();
  const see = (text, tab = page) => tab.getByText(text).first().waitFor();
  const waiting = (count, tab = page) => until(`${count} commands wait`, async () => (await tab.locator("#queue li").count()) === count);
  const look = (name) => process.env.EXAMPLE_SCREENSHOTS && page.screenshot({ path: `${process.env.EXAMPLE_SCREENSHOTS}/${name}.png` });
  const setOffline = (isOffline) => context.setOffline((site.isDown = isOffline));

  for (const tab of [page, otherTab]) await tab.goto(`${site.url}/example/?node=${node}`);
  await page.getByLabel("Owner").fill(OWNER);
  await press("Open account");
  await see(OWNER);
  await see(OWNER, otherTab);
  await page.evaluate(() => navigator.serviceWorker.ready);

  await setOffline(true);
  for (const name of ["Deposit 10", "Withdraw 10", "Withdraw 10", "Deposit 10"]) await press(name);
  await waiting(4);
  await page.reload();
  await see("No connection");
  await see(OWNER);
  await waiting(4);
  await waiting(4, otherTab);
  await look("offline");

  const db = connect({ urls: node });
  const [{ id, sequence_number }] = (await db.view("accounts").list()).rows;
  assert.equal(sequence_number, 1);
  await db.aggregate("account", id).send("Deposit", { amount_cents: 50 });

  await setOffline(false);
  await see("held");
  await see("0.50 EUR");
  await waiting(2);
  await look("rejected");
  await press("Skip");
  await see("10.50 EUR");
  await see("10.50 EUR", otherTab);
  await waiting(0);

  const history = await (await fetch(`${node}/v1/aggregates/account/${id}/events`)).json();
  assert.deepEqual(history.map((event) => event.command), ["OpenAccount", "Deposit", "Deposit", "Withdraw", "Deposit"]);

  // The client escapes the key `changes`. If the browser unescaped it, the request would reach the change stream.
  await db.aggregate("account", "changes").send("OpenAccount", { owner: "grace", currency: "EUR" });
  await see("grace");
  const read = async (urls) => (await import("../dist/index.js")).connect({ urls }).view("accounts").get("changes");
  assert.equal((await page.evaluate(read, node)).owner, "grace");
  assert.deepEqual(errors, []);
});
