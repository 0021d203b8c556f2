// Uses every view of the console on an empty node with a policy. The argument is the node's URL.

import assert from "node:assert/strict";

import { client, inBrowser, until } from "./browser.mjs";

const token = (role) => `${role}-token-of-the-console-test`;
const { ask, command } = client(token("admin"));
const MARKUP = '<img src=x onerror="document.title=1"><b>ada</b>';
const history = (aggregate) => ask("GET", `/v1/aggregates/${aggregate}/events`);

await inBrowser(async ({ page, open, see, card, press, follow, fill, choose, confirm, tolerating, look }) => {
  const signIn = async (text) => {
    await fill("Token", text);
    await page.keyboard.press("Enter");
  };
  const tabTo = (target) => until(`Tab reaches ${target}`, async () => {
    await page.keyboard.press("Tab");
    return target.evaluate((element) => element === document.activeElement);
  });

  // A token is asked for, and a wrong one explained.
  await open("");
  await tolerating([401], async () => {
    await signIn("wrong");
    await see("the token is not known");
  });
  await look("sign-in");
  await signIn(` ${token("admin")} `);
  await see("Healthy", card("Health"));

  // Every section of an empty node.
  const sections = { aggregates: "No account yet", events: "Waiting for events", "views/accounts": "No rows", sagas: "Nothing found", effects: "Nothing is pending", subscriptions: "No subscriptions", sources: "No sources", modules: "No modules", backup: "The backup is off", audit: "No entries" };
  for (const [address, text] of Object.entries(sections)) {
    await open(address);
    await see(text);
    await look(`empty-${address.split("/")[0]}`);
  }

  await ask("PUT", "/v1/subscriptions/billing", { publication: "payments", start: "start" });
  await command("account/ada-1", "OpenAccount", { owner: "Ada Lovelace", currency: "EUR" });
  await command("account/ada-1", "Deposit", { amount_cents: 40_000 });
  for (let month = 0; month < 3; month++) await command("account/ada-1", "CreditInterest", { rate_percent: "1" });
  await command("account/bob+1@x", "OpenAccount", { owner: MARKUP, currency: "USD" });
  await command("account/cy", "OpenAccount", { owner: "Cy", currency: "EUR" });

  // Find an account, and move through its history by keyboard and by link.
  await tabTo(page.getByRole("link", { name: "Aggregates", exact: true }));
  await page.keyboard.press("Enter");
  await see("bob+1@x");
  await look("aggregates");
  await tabTo(page.getByLabel("Id or prefix"));
  await page.keyboard.type("ad");
  await page.getByText("bob+1@x").waitFor({ state: "detached" });
  await see("Create “ad”");
  await page.keyboard.press("Enter");
  await see("(412.12)", card("State"));
  await see("40400 → 40804", card("Events"));
  await see("by admin", card("Events"));
  await page.getByRole("slider").press("ArrowLeft");
  await see("(408.04)", card("State"));
  await look("timeline");
  await press("Show the state after event 2");
  await page.waitForURL(/at=2/);
  await page.reload();
  await see("(400.00)", card("State"));

  // A payment of 100.00 was found three months late.
  await follow("What if");
  await choose("Event", "MoneyDeposited");
  await press("Insert after event 2");
  await see("Event 2 is MoneyDeposited.");
  await fill("amount_cents", "10000");
  await press("Insert and compare");
  await see("(515.15)", card("Outcomes"));
  await page.reload();
  await see("(515.15)", card("Outcomes"));
  await see("(412.12)", card("Outcomes"));
  assert.equal(await page.getByLabel("After event", { exact: true }).inputValue(), "2");
  await see("InterestCredited", card("Recorded events"));
  await look("what-if");
  assert.equal((await history("account/ada-1")).length, 5);

  // Commands: markup stays text, a dry run stores nothing, a double click stores one, and large integers are exact.
  await open(`aggregates/account/${encodeURIComponent("bob+1@x")}/commands`);
  await see(MARKUP, card("State"));
  await choose("Command", "Deposit");
  await fill("amount_cents", "9007199254740993");
  await press("Dry run");
  await see("Nothing was stored");
  assert.equal((await history("account/bob+1@x")).length, 1);
  await page.getByRole("button", { name: "Send" }).dblclick({ delay: 80 });
  await see("Stored, up to event 2");
  await see("9007199254740993", card("State"));
  await look("command");
  await tolerating([422], async () => {
    await choose("Command", "CloseAccount");
    await press("Send");
    await see("balance-not-zero");
  });
  await look("rejection");
  assert.equal((await history("account/bob+1@x")).length, 2);
  assert.equal(await page.locator("main img, main b").count(), 0);

  // The live event list starts with recent events, and shows a transfer made while it was paused, with its causal chain.
  await follow("Events");
  await see("8 events received");
  await see("9007199254740993", page.locator("tbody tr").first());
  await command("account/cy", "Deposit", { amount_cents: 1 });
  await see("account/cy", page.locator("tbody tr").first());
  await press("Pause");
  await command("transfer/rent", "StartTransfer", { from: "ada-1", to: "cy", amount_cents: 2500 });
  await until("the transfer ends", async () => (await history("transfer/rent")).length === 3);
  await see("9 events received");
  await press("Resume");
  await see("14 events received");
  await see("TransferCompleted", page.locator("tbody tr").first());
  await look("events");
  await fill("Contains", "completed");
  assert.equal(await page.locator("tbody tr").count(), 1);
  await follow("transfer/rent");
  await follow("Causes");
  await see("5 events");
  assert.deepEqual(await page.locator(".saga .name").allTextContents(),
    ["TransferStarted", "MoneyWithdrawn", "TransferDebited", "MoneyDeposited", "TransferCompleted"]);
  assert.equal(await page.locator(".saga .arrow").count(), 4);
  await look("causes");

  // Timers and effects.
  await command("standing_order/monthly", "StartStandingOrder", { from: "ada-1", to: "cy", amount_cents: 100, every_s: 86_400 });
  await open("aggregates/standing_order/monthly/effects");
  await see(/^timer /);
  await follow("Effects", page.getByRole("navigation", { name: "Sections" }));
  await press("Pause");
  await confirm("Pause");
  await see("Effects are paused.");
  await look("effects");
  await press("Resume");
  await see("Effects are running.");
  assert.equal(await page.getByText("Effects are paused.").count(), 0);

  // A long history has pages.
  for (let n = 0; n < 22; n++) await command("account/cy", "Deposit", { amount_cents: 1 });
  await open("aggregates/account/cy");
  await press("Older");
  await see("AccountOpened");
  await see("after event 5 of 25");

  // Rows: sort, page, filter, and on to the aggregate.
  await follow("Views");
  await see("account_totals");
  await look("views");
  await follow("accounts");
  await follow("balance_cents");
  await follow("balance_cents ↑");
  await see("9007199254740993", page.locator("tbody tr").first());
  await look("rows");
  await open("views/accounts?limit=2&sort=id");
  await follow("Next page");
  await page.getByText("ada-1").waitFor({ state: "detached" });
  await choose("Column", "owner");
  await fill("Value", "Ada Lovelace");
  await press("Filter");
  await follow("ada-1");
  await see("InterestCredited");

  // A total overflows, which makes a dead letter. Its retry fails until the total has room.
  await command("account/big", "OpenAccount", { owner: "Big", currency: "USD" });
  await command("account/big", "Deposit", '{"amount_cents":9223372036854775807}');
  await follow("Overview");
  await see("Degraded", card("Health"));
  await follow("Node 1: parked events of the view account_totals: 1.");
  await press("Retry");
  await see("account/big failed again");
  await press("Retry all");
  await see("1 of 1 parked event failed again");
  await look("dead-letter");
  const { position } = await command("account/bob+1@x", "Withdraw", '{"amount_cents":9007199254740993}');
  await ask("GET", `/v1/views/account_totals/USD?after=${position}&wait=5s`);
  await press("Retry");
  await see("is resolved");
  await see("9223372036854775807", card("Rows"));
  await open("views/transfers");
  await press("Rebuild");
  await confirm("Rebuild");
  await see("is being rebuilt");
  await press("Pause");
  await press("Resume");
  await see("View transfers is running.");

  // A consumer refuses a message until it is parked, and the operator skips it.
  await until("a message is parked", async () => {
    const { events, ack_token: ackToken } = await ask("POST", "/v1/subscriptions/billing/pull?wait=1s");
    const refused = events.filter((event) => event.subject === "ada-1").map((event) => event.id);
    if (ackToken) await ask("POST", "/v1/subscriptions/billing/ack", { ack_token: ackToken, refused });
    return (await ask("GET", "/v1/subscriptions/billing")).parked > 0;
  });
  await follow("Subscriptions");
  await see("pull consumer");
  await look("subscriptions");
  await follow("billing");
  await see("account/ada-1", card("Parked messages"));
  await look("subscription");
  await press("Skip");
  await confirm("Skip");
  await until("the letter is skipped", async () => {
    const { ack_token: ackToken } = await ask("POST", "/v1/subscriptions/billing/pull");
    if (ackToken) await ask("POST", "/v1/subscriptions/billing/ack", { ack_token: ackToken });
    return (await ask("GET", "/v1/subscriptions/billing")).parked === 0;
  });

  await command("account/cy", "Deposit", { amount_cents: 77 });
  await until("another message is parked", async () => {
    const { events, ack_token: ackToken } = await ask("POST", "/v1/subscriptions/billing/pull?wait=1s");
    const refused = events.filter((event) => event.data.amount_cents === 77).map((event) => event.id);
    if (ackToken) await ask("POST", "/v1/subscriptions/billing/ack", { ack_token: ackToken, refused });
    return refused.length > 0;
  });
  await see("account/cy", card("Parked messages"));
  await press("Skip all");
  await confirm("Skip all");
  await see("Resumed delivering the events of 1 aggregate.");

  await follow("Audit");
  await see("/skip", page.locator("tbody tr").first());
  await look("audit");

  // A transaction, between accounts that are found by their partition.
  for (const id of ["acme!a", "acme!b"]) await command(`account/${id}`, "OpenAccount", { owner: "Acme", currency: "EUR" });
  await command("account/acme!a", "Deposit", { amount_cents: 50 });
  await open("aggregates/account?prefix=acme!");
  await see("acme!b", card("Find account"));
  await follow("Transactions");
  await fill("from", "acme!a");
  await fill("to", "acme!b");
  await fill("amount_cents", "20");
  await press("Send");
  await see("MoneyWithdrawn", card("Run a transaction"));
  await look("transaction");
  await follow("account/acme!b");
  await see("(0.20)", card("State"));
  for (const id of ["acme!a", "acme!b"]) {
    await open(`aggregates/account/${id}/causes`);
    await see(`2 events around event ${id === "acme!a" ? 3 : 2}`);
    await see("One transaction stored events of account/acme!a, account/acme!b.", card("Chain of causes"));
  }
  await look("participants");

  // Signing out stops loading an event chain, so no 401 follows.
  const searches = [];
  await page.route(/\/v1\/events\/search/, (route) => searches.push(route));
  const held = await until("the chain is read again", () => searches[0]);
  await follow("Audit");
  await press("Sign out");
  await held.continue();
  await held.request().response();

  // A teller is offered only what the role allows, and so provokes no 403.
  await signIn(token("teller"));
  await see("Audit is not available");
  assert.equal(await page.locator(".toasts > *").count(), 0);
  assert.deepEqual(await page.getByRole("navigation", { name: "Sections" }).getByRole("link").allTextContents(), ["Overview", "Aggregates", "Views"]);
  await follow("Views");
  await follow("accounts");
  await follow("cy");
  await see("balance_cents", card("State"));
  assert.deepEqual(await page.locator("option").allTextContents(), ["Deposit"]);
  await look("teller");
});
