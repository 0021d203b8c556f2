import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { fakeClient, until } from "./fake.mjs";

const view = fakeClient(({ search }) => Response.json({ rows: [{ search: decodeURIComponent(search) }] })).view("accounts");

/** A view whose CSV has one line and then stalls. */
function stalling(options) {
  const source = { isCancelled: false };
  const body = new ReadableStream({
    start(stream) {
      source.stream = stream;
      stream.enqueue(new TextEncoder().encode("id\r\n"));
    },
    cancel: () => void (source.isCancelled = true),
  });
  return [fakeClient(() => new Response(body, { headers: { "Content-Type": "text/csv" } }), options).view("accounts"), source];
}

test("no filter is dropped or changed in silence", async () => {
  const { rows } = await view.list([new Map([["id[in]", ["a"]]]), new URLSearchParams("id[in]=b")]);
  assert.equal(rows[0].search, "?id[in]=a&and1.id[in]=b");
  await assert.rejects(view.list({ "owner[ne]": ["a", "b"] }), /takes one value/);
  await assert.rejects(view.list([{ limit: 1 }, { limit: 2 }]), /limit is given twice/);
  await assert.rejects(view.list({ "group[by]": "owner" }), /use group\(\) or walk\(\)/);
  for (const method of ["group", "walk", "csv"]) await assert.rejects(view[method]({ owner: "ada" }), /unknown query property "owner"/);
  await assert.rejects(async () => view.changes({ where: { "id[any]": [] } }).next(), /at least one value/);
});

test("each condition on groups is a parameter of its own", async () => {
  const echo = fakeClient(({ search }) => Response.json({ groups: new URLSearchParams(search).getAll("group[having]") })).view("accounts");
  for (const having of [[], ["count:gte:2", "min:owner:eq:Doe, J"]]) assert.deepEqual((await echo.group({ having })).groups, having);
  await assert.rejects(view.list({ "group[having]": "count:gte:2" }), /use group\(\)/);
});

test("a column may have the name of a parameter or of an object's member", async () => {
  const { rows } = await view.list([{ constructor: "a", "group[in]": ["b"], "page[gt]": 1 }, { "page[gt]": 2 }]);
  assert.equal(rows[0].search, "?constructor=a&group[in]=b&page[gt]=1&and1.page[gt]=2");
});

test("a CSV that stalls fails, and closes its connection", async () => {
  const [stalled, source] = stalling({ timeoutMs: 20 });
  await assert.rejects(new Response(await stalled.csv()).text(), { code: "timeout" });
  assert(source.isCancelled);
});

test("a slow consumer of a CSV does not time out", async () => {
  const [stalled, source] = stalling({ timeoutMs: 20 });
  const csv = await stalled.csv();
  await sleep(60);
  source.stream.close();
  assert.equal(await new Response(csv).text(), "id\r\n");
});

test("a signal ends a CSV that nobody reads", async () => {
  const [[stalled, source], stop] = [stalling(), new AbortController()];
  const csv = await stalled.csv({}, { signal: stop.signal });
  stop.abort();
  await until(() => source.isCancelled);
  await assert.rejects(csv.getReader().read(), { name: "AbortError" });
});
