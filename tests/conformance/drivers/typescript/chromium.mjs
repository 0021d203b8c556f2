// The driver in a page of headless Chromium, with IndexedDB as the queue's store.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { copyFileSync, cpSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";

const require = createRequire(`${resolve(process.env.CONFORMANCE_NPM)}/`);
const [www, profile] = ["www", "profile"].map((name) => join(process.env.CONFORMANCE_DIR, name));

cpSync(join(process.env.CONFORMANCE_NPM, "node_modules/phalanx-client/dist"), join(www, "phalanx-client"), { recursive: true });
copyFileSync(new URL("driver.mjs", import.meta.url), join(www, "driver.js"));
writeFileSync(join(www, "index.html"), '<!doctype html><title>Conformance</title><link rel="icon" href="data:,">');
// A killed browser leaves its lock behind.
rmSync(join(profile, "SingletonLock"), { force: true });

// Playwright would start the browser in a process group of its own, which the runner's kill does not reach.
const flags = ["--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--no-first-run", "--password-store=basic"];
const offline = ["--no-proxy-server", "--disable-background-networking", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"];
const child = spawn("chromium", [...flags, ...offline, `--user-data-dir=${profile}`, "--remote-debugging-port=0", "about:blank"], {
  stdio: ["ignore", "ignore", "pipe"],
});
const exited = once(child, "exit");
process.on("exit", () => child.kill());
const endpoint = await new Promise((found, reject) => {
  const log = [];
  createInterface({ input: child.stderr }).on("line", (line) => {
    const url = /^DevTools listening on (\S+)/.exec(line)?.[1];
    if (url) found(url);
    else if (log.length < 50) log.push(line);
  });
  exited.then(() => reject(new Error(`Chromium has exited:\n${log.join("\n")}`)), reject);
});

const browser = await require("playwright-core").chromium.connectOverCDP(endpoint);
const page = await browser.contexts()[0].newPage();
page.on("pageerror", (error) => console.error(error));
await page.goto(`${process.env.CONFORMANCE_URL}index.html`);
await page.evaluate(async () => {
  const [library, { createDriver }] = await Promise.all([import("./phalanx-client/index.js"), import("./driver.js")]);
  const wake = () => void document.dispatchEvent(new Event("visibilitychange"));
  globalThis.answer = createDriver(library, { storeOf: library.indexedDbStore, wake });
});

for await (const line of createInterface({ input: process.stdin })) {
  page.evaluate((call) => globalThis.answer(call), line).then(console.log, console.error);
}
child.kill();
await exited;
process.exit(0);
