// Keeps an aggregate's pages open while its events, its code or its existence change. The argument is the node's URL.

import assert from "node:assert/strict";

import { client, inBrowser, until } from "./browser.mjs";
import { jars } from "./jars.mjs";

const { ask, command } = client();
const OWNER = "Ada, 12 Rose Lane";
const add = (id, amount) => command(`jar/${id}`, "Add", { amount });
const deploy = (factor) => ask("PUT", "/v1/modules/jars?refold=true", jars(factor), "text/javascript");

await deploy(3);

await inBrowser(async ({ page, part, open, see, card, press, fill, choose, tolerating, look }) => {
  const shows = (locator, ...texts) => until(`the page shows ${texts}`, async () => (await locator.allTextContents()).join("|") === texts.join("|"));
  const deltas = card("Events").locator(".delta");

  await part("a timeline during a refold", async () => {
    for (const amount of [4, 5]) await add("a", amount);
    await open("aggregates/jar/a");
    await shows(deltas, "+15");
    await deploy(1);
    await add("a", 7);
    await see("now, after event 3");
    await until("the new event is listed", async () => (await page.locator(".timeline > li").count()) === 3);
    assert.equal(await deltas.first().textContent(), "+7");
    await shows(deltas, "+7", "+5");

    // Without a new event too.
    await deploy(2);
    await shows(deltas, "+14", "+10");
    await see("32", card("State"));
  });

  await part("what-if after a new event", async () => {
    await deploy(1);
    await add("b", 1);
    await open(`aggregates/jar/b/what-if?insert=${encodeURIComponent('[{"after_sequence":1,"type":"Added","data":{"amount":100}}]')}`);
    const totals = card("Outcomes").getByRole("row", { name: "total" }).locator(".number");
    await shows(totals, "1", "101");
    await add("b", 20);
    await shows(totals, "21", "121");
    await see("20", card("Recorded events"));
  });

  await part("a rejection with fields", () => tolerating([422], async () => {
    await add("c", 1);
    await open("aggregates/jar/c/commands");
    await choose("Command", "Add");
    await fill("amount", "2000");
    await press("Send");
    const text = await page.getByRole("alert").innerText();
    assert.equal(text.match(/too-big/g).length, 1, text);
    assert.match(text, /max\s+1000$/);
    await look("rejection-fields");
  }));

  await tolerating([410], async () => {
    for (const tab of ["timeline", "what-if", "causes"]) {
      await part(`${tab} during an erasure`, async () => {
        await command(`jar/${tab}`, "Label", { owner: OWNER });
        await open(`aggregates/jar/${tab}/${tab}`);
        await see(OWNER);
        if (tab === "timeline") await press("JSON of event 1");
        await ask("POST", `/v1/aggregates/jar/${tab}/erase`);
        await see("aggregate-erased");
        assert(!(await page.content()).includes(OWNER), "the page keeps erased data");
        await look(`erased-${tab}`);
      });
    }
    await page.close();
  });
});
