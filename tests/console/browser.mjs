// What the scenarios share: a proxy that adds a path prefix, a client, and a browser that reaches only loopback.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import http from "node:http";
import { createRequire } from "node:module";

const { chromium } = createRequire(`${process.env.CONSOLE_TOOLS}/`)("playwright-core");
const PREFIX = "/tools/phalanx";
const TIMEOUT_MS = Number(process.env.CONSOLE_TIMEOUT_MS ?? 90_000);
const node = process.argv[2];

export async function until(what, check) {
  const deadline = Date.now() + TIMEOUT_MS;
  for (;;) {
    const found = await check();
    if (found) return found;
    assert(Date.now() < deadline, what);
    await new Promise((resume) => setTimeout(resume, 100));
  }
}

export function client(token, url = node) {
  const ask = (method, path, body, type = "application/json") => {
    const headers = { "Content-Type": type, "Idempotency-Key": crypto.randomUUID(), ...(token && { Authorization: `Bearer ${token}` }) };
    return until(`${method} ${path}`, async () => {
      const answer = await fetch(url + path, { method, headers, body: typeof body === "object" ? JSON.stringify(body) : body });
      const text = await answer.text();
      if ([503, 504].includes(answer.status)) return null;
      assert(answer.ok, `${method} ${path}: ${text}`);
      return JSON.parse(text);
    });
  };
  return { ask, command: (aggregate, name, body = {}) => ask("POST", `/v1/aggregates/${aggregate}/commands/${name}`, body) };
}

/** Runs a scenario, and fails it if the browser logged an error that was not announced with `tolerating`. */
export async function inBrowser(scenario) {
  const proxy = http.createServer((request, response) => {
    if (!request.url.startsWith(`${PREFIX}/`)) return response.writeHead(404).end("outside the prefix");
    const { method, headers } = request;
    const upstream = http.request(node + request.url.slice(PREFIX.length), { method, headers, agent: false }, (reply) => {
      response.writeHead(reply.statusCode, reply.headers).flushHeaders();
      reply.pipe(response);
    });
    upstream.on("error", () => (response.headersSent ? response.destroy() : response.writeHead(502).end()));
    response.on("close", () => upstream.destroy());
    request.pipe(upstream);
  });
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  const base = `http://127.0.0.1:${proxy.address().port}${PREFIX}/`;
  const browser = await chromium.launch({
    executablePath: execFileSync("sh", ["-c", "command -v chromium"]).toString().trim(),
    args: ["--disable-gpu", "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"],
  });
  const page = await browser.newPage({ viewport: { width: 1200, height: 760 }, timezoneId: "Europe/Berlin" });
  page.setDefaultTimeout(TIMEOUT_MS);
  const errors = [];
  const tolerated = new Set();
  page.on("pageerror", (error) => errors.push(error.stack));
  page.on("console", (message) => {
    const status = Number(/^Failed to load resource: .* status of (\d+)/.exec(message.text())?.[1]);
    if (["error", "warning"].includes(message.type()) && !tolerated.has(status)) errors.push(`${message.text()} ${message.location().url}`);
  });
  const tools = {
    /** Runs one independent part of a scenario. If it fails, the scenario fails, but its other parts still run. */
    async part(name, steps) {
      try {
        await steps();
      } catch (error) {
        console.error(`Failed: ${name}:`, error.message, await page.locator("main").innerText({ timeout: 1000 }).catch(() => ""));
        errors.push(name);
        await page.goto("about:blank");
      }
    },
    page,
    open: (address) => page.goto(`${base}#/${address}`),
    see: (text, within = page) => within.getByText(text).first().waitFor(),
    card: (name) => page.getByRole("region", { name, exact: true }),
    // A button ignores clicks while its action runs, and a refresh may give it its next label before that ends.
    press: (name, within = page) => within.getByRole("button", { name, exact: true }).and(page.locator(":not([aria-busy])")).click(),
    follow: (name, within = page) => within.getByRole("link", { name, exact: true }).first().click(),
    fill: (name, text) => page.getByLabel(name, { exact: true }).fill(text),
    choose: (name, option) => page.getByLabel(name, { exact: true }).selectOption(option),
    confirm: (verb) => tools.press(verb, page.getByRole("dialog")),
    /** Runs `steps`, ignoring the errors that Chromium logs for these expected statuses. */
    async tolerating(statuses, steps) {
      for (const status of statuses) tolerated.add(status);
      await steps();
      for (const status of statuses) tolerated.delete(status);
    },
    /** Checks that the page fits a laptop and a phone. With CONSOLE_SCREENSHOTS, saves light, dark and phone screenshots. */
    async look(name) {
      const directory = process.env.CONSOLE_SCREENSHOTS;
      const save = (kind) => directory && page.screenshot({ path: `${directory}/${name}-${kind}.png` });
      await page.locator(".loading").first().waitFor({ state: "detached" });
      await save("light");
      const isClipped = () => [...document.querySelectorAll(".table")].some((table) => table.querySelector("button") && table.scrollWidth > table.clientWidth);
      assert(!(await page.evaluate(isClipped)), `${name} has buttons outside its table`);
      await page.emulateMedia({ colorScheme: "dark" });
      await save("dark");
      await page.emulateMedia({ colorScheme: "light" });
      await page.setViewportSize({ width: 390, height: 760 });
      await save("phone");
      assert(await page.evaluate(() => document.documentElement.scrollWidth <= 390), `${name} is wider than a phone`);
      await page.setViewportSize({ width: 1200, height: 760 });
    },
  };
  try {
    await scenario(tools);
    assert.deepEqual(errors, []);
  } catch (error) {
    // The cause comes first, because a long report may be cut short.
    console.error(error, errors, page.url(), await page.locator("body").innerText().catch(() => ""));
    throw error;
  } finally {
    await browser.close();
    proxy.close();
    proxy.closeAllConnections();
  }
}
