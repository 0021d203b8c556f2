// For manual.py: runs page.js of the working directory, which is served at the given URL, and prints what it logs.

import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { createRequire } from "node:module";

const { chromium } = createRequire(`${process.cwd()}/`)("playwright-core");
const imports = { "phalanx-client": "./node_modules/phalanx-client/dist/index.js" };
writeFileSync("index.html", `<!doctype html><script type="importmap">${JSON.stringify({ imports })}</script>`);

const browser = await chromium.launch({
  executablePath: execFileSync("sh", ["-c", "command -v chromium"]).toString().trim(),
  args: ["--disable-gpu", "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"],
});
try {
  const page = await browser.newPage();
  await page.goto(process.argv[2]);
  const lines = await page.evaluate(async () => {
    const logged = [];
    console.log = (...values) => logged.push(values.join(" "));
    await import("./page.js");
    return logged;
  });
  console.log(lines.join("\n"));
} finally {
  await browser.close();
}
