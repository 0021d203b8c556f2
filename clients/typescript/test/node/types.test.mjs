// Generates types from a node with the README's command, compiles typed.ts against them, and runs it.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { copyFileSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { PACKAGE, TIMEOUT_MS, startNode } from "./harness.mjs";

const SALES = `export default {
  api: 3,
  aggregates: {
    clerk: {
      unique: { badge: (_state, id) => id.toUpperCase() },
      commands: { Hire: { decide: () => [{ type: "Hired" }] } },
      events: { Hired: { evolve: (state) => state } },
    },
  },
  views: {
    sales: {
      key: "id",
      columns: { id: "text", buyer_id: "text", at: "time" },
      links: { buyer: { column: "buyer_id", view: "accounts" } },
      keepsErased: true,
      on: { account: { AccountOpened() {} } },
    },
  },
  imports: [
    { module: "rust", kind: "event", subject: "account", member: "AccountOpened", forms: [{ version: 1, schema: {} }] },
    { module: "rust", kind: "view", subject: "accounts", forms: [{ schema: {} }] },
  ],
};`;

test("generated types name the node's aggregates, and a program that uses them runs", { timeout: TIMEOUT_MS }, async (t) => {
  const node = await startNode(t);
  const deployed = await fetch(`${node}/v1/modules/sales`, { method: "PUT", headers: { "Content-Type": "text/javascript" }, body: SALES });
  assert(deployed.ok, await deployed.text());
  const project = mkdtempSync(join(tmpdir(), "phalanx-types-"));
  t.after(() => rmSync(project, { recursive: true }));
  mkdirSync(join(project, "node_modules"));
  symlinkSync(PACKAGE, join(project, "node_modules/phalanx-client"));
  writeFileSync(join(project, "package.json"), '{"type": "module"}');
  copyFileSync(new URL("typed.ts", import.meta.url), join(project, "typed.ts"));

  const options = { cwd: project, stdio: "inherit", timeout: TIMEOUT_MS, env: { ...process.env, no_proxy: "127.0.0.1" } };
  const run = (tool, ...args) => execFileSync(join(PACKAGE, "node_modules/.bin", tool), args, options);
  run("openapi-typescript", `${node}/openapi.json`, "-o", "api.ts");
  run("tsc", "--strict", "--exactOptionalPropertyTypes", "--target", "es2022", "--module", "nodenext", "typed.ts");
  execFileSync(process.execPath, ["--input-type=module", "-e", `await (await import("./typed.js")).run("${node}")`], options);
});
