// Runs the story's modules under `phalanx dev`, with an endpoint, a signed inbox and a policy.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { createHmac, randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { text as readText } from "node:stream/consumers";
import type { TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import type { Provider } from "./story.js";

export const SECRET = "whsec_a-secret-of-this-test";
const TIMEOUT_MS = 60_000;

/** Repeats an attempt until it stops throwing. */
export async function eventually<T>(attempt: () => T | Promise<T>, deadline = Date.now() + TIMEOUT_MS): Promise<T> {
  try {
    return await attempt();
  } catch (error) {
    if (Date.now() > deadline) throw error;
    await sleep(50);
    return eventually(attempt, deadline);
  }
}

async function serve(t: TestContext, provider: Provider): Promise<number> {
  const server = createServer(async (request, response) => {
    const [url, text] = [new URL(request.url ?? "", "http://localhost"), await readText(request)];
    const [query, form] = [Object.fromEntries(url.searchParams), Object.fromEntries(new URLSearchParams(text))];
    const headers = request.headers as Record<string, string>;
    const answer = provider.answer({ method: request.method ?? "", path: url.pathname, query, headers, text, form });
    response.writeHead(answer.status ?? 200, answer.headers).end(answer.text ?? JSON.stringify(answer.json));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return (server.address() as AddressInfo).port;
}

const nodeDirectory = () => mkdtempSync(join(tmpdir(), "phalanx-parity-"));

/** Runs `dev` or `serve` until the test ends, and then removes its directory. Returns the node's URL. */
export async function spawnNode(t: TestContext, binary: string, args: string[], cwd = nodeDirectory()): Promise<string> {
  const isDevelopment = args[0] === "dev";
  const env = { ...process.env, ...(!isDevelopment && { PHALANX__HTTP__LISTEN: "127.0.0.1:0", PHALANX__CLUSTER__LISTEN: "127.0.0.1:0" }) };
  const child = spawn(binary, args, { cwd, env, stdio: ["ignore", "pipe", "pipe"] });
  const exited = once(child, "exit");
  t.after(async () => {
    child.kill("SIGKILL");
    await exited;
    rmSync(cwd, { recursive: true });
  });
  let output = "";
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (chunk) => (output += chunk));
  const started = isDevelopment ? /(http:\/\/[\d.:]+).*is active/s : /listening on (http:\/\/[\d.:]+)/;
  return eventually(() => started.exec(output)?.[1] ?? assert.fail(output));
}

/** Retries a request until it has an outcome, and returns the response body. POSTs if `body` is given. */
export type Ask = (path: string, body?: object | string, headers?: Record<string, string>) => Promise<any>;

export async function startNode(t: TestContext, binary: string, provider: Provider): Promise<Ask> {
  const cwd = nodeDirectory();
  const endpoint = `[endpoints.payments]\nurl = "http://127.0.0.1:${await serve(t, provider)}"\n`;
  const stock = '[inboxes.stock]\nsignature = "shopify"\nsecret_files = ["provider.key"]\n';
  writeFileSync(join(cwd, "dev.toml"), `${endpoint}${stock}[inboxes.provider]\nsignature = "stripe"\nsecret_files = ["provider.key"]\n`);
  writeFileSync(join(cwd, "provider.key"), SECRET);
  writeFileSync(join(cwd, "policy.toml"), '[roles.all]\nallow = ["*"]\n');
  const token = execFileSync(binary, "token new --name clerk --role all --policy policy.toml".split(" "), { cwd }).toString().trim();

  const flags = "--listen 0 --config dev.toml --policy policy.toml".split(" ");
  const url = await spawnNode(t, binary, ["dev", resolve("test/club.ts"), ...flags], cwd);
  const env = { ...process.env, PHALANX_URL: url, PHALANX_TOKEN: token };
  for (const file of ["test/reports.ts", "test/parity/edges.ts", "test/parity/rentals.ts"]) execFileSync(binary, ["deploy", resolve(file)], { env });
  await eventually(() => execFileSync(binary, "subscriptions create post --publication letters --start start".split(" "), { env }));

  return (path, value, given = {}) => {
    const body = typeof value === "object" ? JSON.stringify(value) : value;
    const time = Math.floor(Date.now() / 1000);
    const signature = `t=${time},v1=${createHmac("sha256", SECRET).update(`${time}.${body}`).digest("hex")}`;
    const bearer = "X-Shopify-Hmac-Sha256" in given ? {} : { Authorization: `Bearer ${token}` };
    const headers = {
      ...(path === "inbox/provider" ? { "Stripe-Signature": signature } : bearer),
      ...(body === undefined ? { "Phalanx-Justification": "test" } : { "Content-Type": "application/json", "Idempotency-Key": randomUUID() }),
      ...given,
    } as Record<string, string>;
    return eventually(async () => {
      const response = await fetch(`${url}/v1/${path}`, body === undefined ? { headers } : { method: "POST", headers, body });
      const answer = JSON.parse((await response.text()) || "{}");
      assert.ok(![503, 504].includes(response.status) || answer.code === "retryable-rejection", answer.detail);
      return answer;
    });
  };
}
