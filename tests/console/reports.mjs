// Groups a module's view, reads the charts and downloads CSV, in a browser in Berlin. The argument is the node's URL.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";

import { client, inBrowser, until } from "./browser.mjs";

const { ask, command } = client();
const MARKUP = "<b>=Café, north</b>";
const MODULE = `
  const properties = { shop: { type: "string" }, cents: { type: "integer" }, at: { type: ["integer", "null"] }, tags: { type: "array" } };
  const schema = { type: "object", properties };
  export default {
    api: 3,
    aggregates: {
      sale: {
        initial: { shop: null, cents: 0, at: null, tags: [] },
        commands: { Sell: { schema, decide: (_, data) => [{ type: "Sold", data }] } },
        events: { Sold: { schema, evolve: (_, data) => data } },
      },
    },
    views: {
      sales: {
        from: "sale",
        store: "reports",
        key: "id",
        columns: { id: "text", shop: { type: "text", searchable: true }, cents: "integer", at: { type: "time", nullable: true }, tags: "list" },
        links: { same: { column: "id", view: "sales" } },
      },
    },
  };`;
const SALES = [
  // In Berlin it is the 24th already.
  ["south", 400, "2026-10-23T22:30:00Z", ["paid"]],
  // Daylight saving time ends, so both of these are 02:30 in Berlin.
  ["south", 300, "2026-10-25T00:30:00Z", ["paid"]],
  [MARKUP, 500, "2026-10-25T01:30:00Z", []],
  [MARKUP, -200, "2026-10-29T12:00:00Z", ["paid"]],
  ["west", -100, null, []],
];

await ask("PUT", "/v1/modules/sales", MODULE, "text/javascript");
for (const [index, [shop, cents, at, tags]] of SALES.entries()) {
  const { position } = await command(`sale/s-${index}`, "Sell", { shop, cents, at: at && Date.parse(at), tags });
  await ask("GET", `/v1/views/sales?after=${position}&wait=5s`);
}
await ask("GET", "/v1/views/sales?group[select]=count");

await inBrowser(async ({ page, open, see, card, press, follow, fill, choose, tolerating, look }) => {
  const tableIs = (...cells) => until(`the table has ${cells}`, async () =>
    (await card("Rows").locator("td").allTextContents()).join("|") === cells.join("|"));
  const boxes = () => page.locator("figure rect").evaluateAll((all) => all.map((one) => {
    const { x, y, width, height } = one.getBBox();
    return { x, y, width, height };
  }));
  const download = async () => {
    const [file] = await Promise.all([page.waitForEvent("download"), press("Download CSV")]);
    assert.equal(file.suggestedFilename(), "sales.csv");
    return readFile(await file.path(), "utf8");
  };
  const lookAtChart = async (name) => {
    await card("Rows").evaluate((element) => element.scrollIntoView());
    await look(name);
  };

  // The file has all rows, not only the page.
  await open("views/sales?limit=2");
  await follow("Next page");
  await see("s-2");
  assert.equal((await download()).match(/s-\d/g).length, SALES.length);

  await follow("Groups");
  await tableIs(5);
  await choose("Group by", "shop");
  await choose("Measure", "sum of cents");
  await choose("Order", "largest first");
  await press("Group");
  await tableIs("south", 700, MARKUP, 300, "west", -100);
  await see(MARKUP, page.getByRole("figure"));
  const [south, , west] = await boxes();
  assert.equal(Math.round(south.width / west.width), 7);
  assert(Math.abs(west.x + west.width - south.x) < 1, "a negative bar ends where the others begin");
  await lookAtChart("groups");
  assert.equal(await download(), `\uFEFFshop,sum:cents\r\nsouth,700\r\n"${MARKUP}",300\r\nwest,-100\r\n`);

  // Days are those of the browser's zone, and one without rows leaves a gap.
  await choose("Group by", "at by day");
  await choose("Order", "by group");
  await press("Group");
  await tableIs("null", -100, "2026-10-24", 400, "2026-10-25", 800, "2026-10-29", -200);
  await see("The chart shows 3 of the table's 4 groups.");
  const [first, second, last] = await boxes();
  assert.deepEqual([(last.x - second.x) / (second.x - first.x), second.height / first.height].map(Math.round), [4, 2]);
  assert(Math.abs(first.y + first.height - last.y) < 1, "a negative column hangs from the axis");
  await choose("Then by", "shop");
  await press("Group");
  await see(MARKUP, page.locator(".key"));
  await lookAtChart("time-series");

  await open("views/sales?group[by]=at:hour&group[zone]=Europe/Berlin&cents[in]=300,500");
  await tableIs("2026-10-25 02:00 +02:00", 1, "2026-10-25 02:00 +01:00", 1);

  await open("views/sales?group[select]=count");
  await tableIs(5);
  await choose("Group by", "same.at by quarter");
  await choose("Measure", "distinct values of shop");
  await fill("Having", "count:gte:2");
  await press("Group");
  await tableIs("2026-10", 2);

  // A truncated result says so, but its CSV download is complete.
  await open("views/sales?group[by]=shop&limit=2");
  await see("The result is cut off after 2 groups.");
  assert.match(await download(), /west,1/);

  // Filters keep the grouping, and the list keeps the filters.
  for (const [column, operator, value, cells] of [["tags", "lacks", "paid", [MARKUP, 1, "west", 1]], ["shop", "matches", "cafe nor", [MARKUP, 1]]]) {
    await choose("Column", column);
    await choose("Operator", operator);
    await fill("Value", value);
    await press("Filter");
    await tableIs(...cells);
  }
  assert.equal(await page.getByText("cut off").count(), 0);
  await follow("List");
  await see("1 row ·");

  await tolerating([400], async () => {
    await open("views/sales?group[by]=at:day&group[zone]=Mars");
    await see("invalid-query");
  });

  // A sale that the view cannot turn into a row becomes a dead letter.
  await command("sale/broken", "Sell", { cents: 1 });
  await until("a dead letter", async () => (await ask("GET", "/v1/views/sales")).lag.dead_letters);
  await tolerating([504], async () => {
    await open("views/sales?group[by]=shop");
    await see("The view has parked events, so its figures may be wrong.");
    await lookAtChart("groups-withheld");
    await press("Show them anyway");
    await tableIs(MARKUP, 2, "south", 2, "west", 1);
    await see("the view has parked the events of 1 aggregate");
    await press("Download CSV");
    await see(/parked/, page.locator(".toasts .bad"));
  });
  await open("views/sales?shop=south");
  await see(/^Lag: 1 event/, card("Rows"));

  await see("Store reports");
  await follow("Views");
  await see(/^reports$/, card("All views"));

  // A view shared among nodes needs a cluster, so mock its status.
  const projection = await ask("GET", "/v1/projections/accounts");
  const shards = [4, 5, 4, null].map((node, shard) => ({ shard, node }));
  await page.route("**/v1/projections/accounts", (route) => route.fulfill({ json: { ...projection, moving_to: "reports", shards } }));
  await open("views/accounts");
  for (const text of ["Store default, moving to reports", "Node 4 fills shards 0, 2", "Node 5 fills shard 1", "No node fills shard 3"]) await see(text);
  await look("placement");
});
