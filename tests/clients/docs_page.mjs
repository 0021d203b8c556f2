// Runs the examples of /docs in order, through a proxy that strips a path prefix. The argument is the node's URL.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import http from "node:http";
import { promisify } from "node:util";
import { JSDOM, VirtualConsole } from "jsdom";

const PREFIX = "/phalanx";
// These commands are rejected in the state left by earlier examples. All others must be accepted.
const REJECTED = {
  CloseAccount: "balance-not-zero",
  Pay: "order-empty",
  Ship: "not-paid",
  Deliver: "not-paid",
  CancelPrescription: "illegal-transition",
  CancelMaintenanceJob: "job-already-finished",
  Redirect: "not-served",
};

const proxy = http.createServer((request, response) => {
  if (!request.url.startsWith(`${PREFIX}/`)) return response.writeHead(404).end("outside the prefix");
  const { method, headers } = request;
  const target = process.argv[2] + request.url.slice(PREFIX.length);
  const upstream = http.request(target, { method, headers, agent: false }, (reply) => {
    response.writeHead(reply.statusCode, reply.headers);
    // A stream never ends by itself; its status is enough.
    if (reply.headers["content-type"]?.startsWith("text/event-stream")) {
      response.end();
      reply.destroy();
    } else {
      reply.pipe(response);
    }
  });
  request.pipe(upstream);
});
await once(proxy.listen(0, "127.0.0.1"), "listening");
const base = `http://127.0.0.1:${proxy.address().port}${PREFIX}`;

async function until(what, check) {
  const deadline = Date.now() + 60_000;
  while (!check()) {
    assert(Date.now() < deadline, what);
    await new Promise((resume) => setTimeout(resume, 20));
  }
}

async function openPage() {
  const virtualConsole = new VirtualConsole().on("jsdomError", (error) => {
    console.error(error);
    process.exit(1);
  });
  const { window } = await JSDOM.fromURL(`${base}/docs`, {
    runScripts: "dangerously",
    virtualConsole,
    beforeParse(window) {
      window.fetch = (address) => fetch(new URL(address, window.location.href));
    },
  });
  const routes = () => window.document.querySelectorAll("section > details");
  await until("the page lists routes", () => routes().length > 0);
  for (const route of routes()) route.open = true;
  await until("the routes are drawn", () => [...routes()].every((route) => route.querySelector("pre")));
  return window.document;
}

async function run(example) {
  const script = `${example} --silent --show-error --max-time 60 --write-out '\\n%{http_code}'`;
  const { stdout } = await promisify(execFile)("sh", ["-c", script], { maxBuffer: 1 << 24 });
  const end = stdout.lastIndexOf("\n");
  return { status: Number(stdout.slice(end + 1)), body: stdout.slice(0, end) };
}

const api = await (await fetch(`${base}/openapi.json`)).json();
assert.equal(new URL(api.servers[0].url, `${base}/openapi.json`).href, `${base}/`);

const page = await openPage();
for (const link of page.querySelectorAll("a")) assert(link.href.startsWith(`${base}/`), link.href);

const examples = [...page.querySelectorAll("pre.example")].map((pre) => pre.textContent);
const ofTypes = Object.keys(api.paths).filter((path) => /^\/v1\/aggregates\/\w/.test(path));
for (const path of ofTypes) {
  const address = base + path.replace("{id}", "example-1");
  assert(examples.some((example) => example.includes(address)), `no example of ${path}`);
}
for (const example of examples) {
  const { status, body } = await run(example);
  const rejection = REJECTED[example.match(/\/commands\/(\w+)/)?.[1]];
  const context = `${example}\n${status} ${body}`;
  if (rejection) assert.equal(JSON.parse(body).rejection, rejection, context);
  else assert(status === 200 || status === 201, context);
}

const deposit = examples.find((example) => example.includes("/commands/Deposit"));
assert.equal(JSON.parse((await run(deposit)).body).sequence_number, 2, "a repeated example is a replay");

proxy.close();
proxy.closeAllConnections();
