import assert from "node:assert/strict";
import { test } from "node:test";
import { fakeClient } from "./fake.mjs";

const view = fakeClient(({ search }) => Response.json({ rows: [{ search }] })).view("accounts");

test("a null cursor asks for the first page", async () => {
  assert.deepEqual((await view.list({ owner: "ada", cursor: null })).rows, [{ search: "?owner=ada" }]);
});

test("a filter without a text form is refused", async () => {
  for (const value of [null, new Set(["a"]), ["a"].values(), () => "a", [undefined]]) {
    await assert.rejects(view.list({ "id[in]": value }), TypeError);
  }
});
