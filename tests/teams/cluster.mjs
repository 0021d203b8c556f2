// Three nodes of the installed `phalanx` with examples/teams, its provider, and a round-robin proxy that also serves the front end.
// The scenarios run in an installed copy of the example, from a folder beside its `src`.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, openSync, readFile, readFileSync, writeFileSync } from "node:fs";
import { createServer, request as forward } from "node:http";
import { extname } from "node:path";
import { pipeline } from "node:stream";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";
import { connect } from "phalanx-client";
import { Provider } from "../dev/provider.js";
import { writeSettings } from "../dev/settings.js";

export const run = promisify(execFile);
export const PORTS = process.env.FREE_PORTS.split(",").map(Number);
export const TIMEOUT_MS = 120_000;
const TYPES = { ".html": "text/html", ".js": "text/javascript", ".css": "text/css" };

// Ending the process ends its children.
globalThis.setTimeout(() => assert.fail("the scenario has taken too long"), 5 * TIMEOUT_MS).unref();

/** Repeats `check` until it does not throw. */
export async function eventually(check) {
  for (const deadline = Date.now() + TIMEOUT_MS; ; await setTimeout(100)) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
  }
}

export async function accepted(write) {
  const result = await write;
  assert(result.ok, JSON.stringify(result));
  return result;
}

class Node {
  constructor(id, directory, settings) {
    this.url = `http://127.0.0.1:${PORTS[id - 1]}`;
    this.path = `${directory}/node-${id}`;
    const peers = [1, 2, 3].filter((peer) => peer !== id).map((peer) => `{ id = ${peer}, address = "127.0.0.1:${PORTS[peer + 2]}" }`);
    writeFileSync(
      `${this.path}.toml`,
      `node = { id = ${id}, data_dir = "${this.path}" }
      http.listen = "127.0.0.1:${PORTS[id - 1]}"
      cluster = { listen = "127.0.0.1:${PORTS[id + 2]}", shards = 3, peers = [${peers}] }
      journal.reserve_free_bytes = 0
      modules.samples = false
      auth.policy_file = "${settings.policy}"
      ${readFileSync(settings.config)}`,
    );
    process.on("exit", (code) => {
      this.process?.kill("SIGKILL");
      if (code) console.error(`node ${id}:\n${readFileSync(`${this.path}.log`, "utf8").slice(-2000)}`);
    });
  }

  async start() {
    const log = openSync(`${this.path}.log`, "a");
    this.process = spawn("phalanx", ["serve", "--config", `${this.path}.toml`], { stdio: ["ignore", log, log] });
    await eventually(async () => assert((await fetch(`${this.url}/readyz`)).ok));
  }

  async kill() {
    assert(this.process.kill("SIGKILL"), "the node has ended by itself");
    await once(this.process, "exit");
  }
}

/** A proxy that cuts connections whose token is in `offline`. A browser's offline mode would leave them open. */
function roundRobin(nodes, offline) {
  let turn = 0;
  return createServer((request, response) => {
    const { url, method, headers } = request;
    if (!url.startsWith("/v1/")) {
      const path = url === "/" ? "/index.html" : new URL(url, "http://site").pathname;
      const type = { "Content-Type": TYPES[extname(path)] ?? "text/plain" };
      return readFile(`web/dist${path}`, (error, body) => response.writeHead(error ? 404 : 200, type).end(body));
    }
    const isOffline = () => offline.has(headers.authorization?.split(" ")[1]);
    if (isOffline()) return response.destroy();
    const upstream = forward(nodes[turn++ % nodes.length].url + url, { method, headers, agent: false }, (reply) => {
      reply.on("data", () => isOffline() && response.destroy());
      pipeline(reply, response.writeHead(reply.statusCode, reply.headers), () => {});
    });
    upstream.on("error", () => (response.headersSent ? response.destroy() : response.writeHead(502).end()));
    response.on("close", () => upstream.destroy());
    request.pipe(upstream);
  });
}

export async function startCluster(module = "src/teams.ts") {
  const directory = mkdtempSync(`${process.cwd()}/cluster-`);
  const url = `http://127.0.0.1:${PORTS[7]}`;
  const settings = writeSettings(directory, `http://127.0.0.1:${PORTS[6]}`);
  const { tokens } = settings;
  const nodes = [1, 2, 3].map((id) => new Node(id, directory, settings));
  const provider = new Provider({ ...settings, webhookUrl: `${url}/v1/inbox/provider` });
  const offline = new Set();
  provider.server.listen(PORTS[6], "127.0.0.1");
  roundRobin(nodes, offline).listen(PORTS[7], "127.0.0.1");
  await Promise.all(nodes.map((node) => node.start()));

  const env = { ...process.env, PHALANX_TOKEN: tokens.admin };
  const phalanx = (node, ...words) => eventually(() => run("phalanx", [...words, "--url", node.url], { env }));
  const as = (user, urls = url) => connect({ urls, token: tokens[user], retryForMs: TIMEOUT_MS, maxBackoffMs: 500, onError: () => {} });
  await phalanx(nodes[0], "deploy", module);
  return { url, nodes, provider, tokens, offline, phalanx, as };
}
