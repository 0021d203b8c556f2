import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { reactive, ref } from "vue";
import { STORED, fakeClient } from "./fake.mjs";

test("a loader that cannot require an ES module gets the CommonJS build", () => {
  const program = `const db = require("phalanx-client").connect({ urls: "http://127.0.0.1:1" });
    const List = () => require("phalanx-client/react").useLive(db, "accounts").status;
    require("react-dom/server").renderToString(require("react").createElement(List))`;
  const output = execFileSync(process.execPath, ["--no-require-module", "--print", program], { cwd: new URL("..", import.meta.url) });
  assert.equal(String(output), "loading\n");
});

test("the README links to no file, because the package has no other page", () => {
  assert.equal(readFileSync(new URL("../README.md", import.meta.url), "utf8").match(/\]\((?!#|https:)[^)]*\)/g), null);
});

test("the client and its objects work inside Vue's state", async () => {
  const db = ref(fakeClient(() => Response.json({ ...STORED, rows: [{ id: "a" }] })));
  const state = reactive({
    account: db.value.aggregate("account", "a"),
    view: db.value.view("accounts"),
    live: db.value.view("accounts").live(),
    events: db.value.events(),
    subscription: db.value.subscription("billing"),
    queue: db.value.queue({ principal: "ada", store: { load: async () => [] } }),
    form: { tags: ["a"], at: new Date() },
  });
  assert((await state.account.send("Deposit", state.form)).ok);
  assert.deepEqual((await state.view.list()).rows, [{ id: "a" }]);
  assert.deepEqual(await state.queue.entries(), []);
  await state.live[Symbol.asyncIterator]().return();
  await state.events.return();
  await state.subscription.work(() => {}, { signal: AbortSignal.abort() });
  await assert.rejects(state.account.send("Deposit", reactive({ tags: new Set("a") })), /Set/);
});

test("a row in Vue's state keeps its timeline as a condition", async () => {
  let [timeline, sent] = ["0"];
  const db = fakeClient((_, { headers }) => {
    sent = headers.get("Phalanx-Timeline");
    return Response.json({ ...STORED, rows: [{ sequence_number: 1 }] }, { headers: { "Phalanx-Timeline": timeline } });
  });
  await db.view("accounts").list();
  timeline = "7";
  const page = ref(await db.view("accounts").list());
  await db.aggregate("account", "a").send("Deposit", {}, { ifMatch: page.value.rows[0] });
  assert.equal(sent, "7");
});
