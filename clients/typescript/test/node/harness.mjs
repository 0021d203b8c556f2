// Starts the stock node that PHALANX_NODE names, Chromium, and a server for the package's files. All end with the test.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFile, rmSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { chromium } from "playwright-core";

export const PACKAGE = fileURLToPath(new URL("../..", import.meta.url));
export const TIMEOUT_MS = 120_000;

export async function until(what, check) {
  for (const deadline = Date.now() + TIMEOUT_MS / 2; !(await check()); await setTimeout(50)) assert(Date.now() < deadline, what);
}

async function freePort() {
  const server = createServer();
  await once(server.listen(0, "127.0.0.1"), "listening");
  const { port } = server.address();
  await once(server.close(), "close");
  return port;
}

/** Returns the node's URL. */
export async function startNode(t, settings = {}) {
  assert(process.env.PHALANX_NODE, "PHALANX_NODE must be the path of a phalanx binary");
  const directory = mkdtempSync(join(tmpdir(), "phalanx-client-"));
  const address = `127.0.0.1:${await freePort()}`;
  const common = { CLUSTER__SHARDS: "2", MODULES__SAMPLES: "true", JOURNAL__RESERVE_FREE_BYTES: "0" };
  const all = { NODE__DATA_DIR: directory, HTTP__LISTEN: address, ...common, ...settings };
  const env = Object.fromEntries(Object.entries(all).map(([name, value]) => [`PHALANX__${name}`, value]));
  const node = spawn(process.env.PHALANX_NODE, ["serve"], { env, stdio: ["ignore", "ignore", "pipe"] });
  let log = "";
  node.stderr.on("data", (text) => (log += text));
  const exited = once(node, "exit");
  t.after(async () => {
    node.kill("SIGKILL");
    await exited;
    rmSync(directory, { recursive: true });
  });
  await until("the node is ready", () => {
    assert.equal(node.exitCode, null, log);
    return fetch(`http://${address}/readyz`).then((reply) => reply.ok, () => false);
  });
  return `http://${address}`;
}

/** Returns the function that resumes the view. */
export async function pauseAccounts(node, headers = {}) {
  const url = `${node}/v1/projections/accounts`;
  const steer = (action) => until(`the node takes the ${action}`, async () => (await fetch(`${url}/${action}`, { method: "POST", headers })).ok);
  await steer("pause");
  await until("the view is paused", async () => (await (await fetch(url, { headers })).json()).state === "paused");
  return () => steer("resume");
}

/** Serves the files in `root`. Drops every connection while `isDown` is set. */
export async function servePackage(t, root = PACKAGE) {
  const site = { isDown: false };
  const server = createServer((request, response) => {
    if (site.isDown) return response.destroy();
    const path = new URL(request.url, site.url).pathname.replace(/\/$/, "/index.html");
    const headers = { "Content-Type": path.endsWith(".js") ? "text/javascript" : "text/html", "Cache-Control": "no-store" };
    readFile(join(root, path), (error, body) => response.writeHead(error ? 404 : 200, headers).end(body));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  site.url = `http://127.0.0.1:${server.address().port}`;
  return site;
}

export async function openBrowser(t) {
  const browser = await chromium.launch({
    executablePath: execFileSync("sh", ["-c", "command -v chromium"]).toString().trim(),
    args: ["--disable-gpu", "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"],
  });
  t.after(() => browser.close());
  return browser;
}
