// Filters a view and opens a shared link, in a browser in Berlin. The argument is the node's URL.

import assert from "node:assert/strict";

import { client, inBrowser, until } from "./browser.mjs";

const { ask, command } = client();
const MODULE = `
  const schema = { type: "object", properties: { shop: { type: "string" }, at: { type: "integer" } } };
  export default {
    api: 3,
    aggregates: {
      sale: {
        initial: { shop: "", at: 0 },
        commands: { Sell: { schema, decide: (_, data) => [{ type: "Sold", data }] } },
        events: { Sold: { schema, evolve: (_, data) => data } },
      },
    },
    views: { sales: { from: "sale", key: "id", columns: { id: "text", shop: "text", at: "time" } } },
  };`;
// In Berlin, only `b` and `c` are on 1 November.
const SALES = [["a", "north", "2026-10-31T22:30:00Z"], ["b", "south", "2026-10-31T23:30:00Z"], ["c", "", "2026-11-01T22:30:00Z"], ["d", "west", "2026-11-01T23:30:00Z"]];

await ask("PUT", "/v1/modules/sales", MODULE, "text/javascript");
for (const [id, shop, at] of SALES) {
  const { position } = await command(`sale/${id}`, "Sell", { shop, at: Date.parse(at) });
  await ask("GET", `/v1/views/sales?after=${position}&wait=5s`);
}

await inBrowser(async ({ page, part, open, see, card, press, follow, fill, choose, tolerating, look }) => {
  const idsAre = (ids) => until(`the rows are ${ids}`, async () => (await card("Rows").locator("td[data-label=id]").allTextContents()).join("") === ids);
  const valueOf = (label) => page.getByLabel(label, { exact: true }).inputValue();
  const clear = async () => {
    await open("views/sales");
    await idsAre("abcd");
  };
  const filter = async (column, operator, value) => {
    await choose("Column", column);
    await choose("Operator", { label: operator });
    await fill("Value", value);
    await press("Filter");
  };

  await part("times without an offset", async () => {
    const day = "2026-11-01";
    for (const [operator, value, ids] of [["≥", day, "bcd"], [">", day, "d"], ["≤", day, "abc"], ["<", day, "a"],
      ["≠", `${day} 00:30`, "acd"], [">", `${day}T00:00:00Z`, "cd"], ["=", day, "bc"]]) {
      await clear();
      await filter("at", operator, value);
      await idsAre(ids);
    }
    await see("at ≥ 2026-11-01T00:00:00+01:00");
    await look("time-filter");
  });

  await part("a refused filter stays in the form", () => tolerating([400], async () => {
    await clear();
    await filter("at", "≥", "2026-02-30");
    await see("invalid-query");
    assert.deepEqual([await valueOf("Column"), await valueOf("Value")], ["at", "2026-02-30"]);
    await look("refused-filter");
  }));

  await part("two filters of one kind", async () => {
    await clear();
    await filter("shop", "≠", "north");
    await idsAre("bcd");
    await filter("shop", "≠", "west");
    await idsAre("bc");
    await follow("Remove the filter shop ≠ north");
    await idsAre("abc");
  });

  await part("an empty value", async () => {
    await clear();
    await filter("shop", "=", "");
    await idsAre("c");
    await follow('Remove the filter shop = ""');
    await idsAre("abcd");
  });

  await part("a shared link that groups by day", async () => {
    await open("views/sales?group[by]=at:day");
    await see("2 groups in UTC");
    assert.equal(await valueOf("Time zone"), "UTC");
  });
});
