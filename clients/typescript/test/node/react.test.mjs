// The React guide's code: compiled against a node's types, rendered on a server, and hydrated in Chromium under StrictMode.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createHash } from "node:crypto";
import { copyFileSync, mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { build } from "esbuild";
import { createElement } from "react";
import { renderToString } from "react-dom/server";
import { connect } from "../../dist/index.js";
import { PACKAGE, TIMEOUT_MS, openBrowser, pauseAccounts, servePackage, startNode, until } from "./harness.mjs";

const GUIDE = join(process.env.PHALANX_DOCS ?? join(PACKAGE, "../../docs"), "clients/react.md");
const tokenOf = (name) => name.padEnd(40, "-");
const grant = (name, role) => `[[tokens]]\nname = "${name}"\nsha256 = "${createHash("sha256").update(tokenOf(name)).digest("hex")}"\nroles = ["${role}"]\n`;
const POLICY = `[roles.all]\nallow = ["*"]\n[roles.own]\nallow = ["command:account/*/*", "view:accounts?owner={subject}"]
${grant("root", "all")}${grant("ada", "own")}${grant("bob", "own")}`;

/** Runs in the page. Records each state of the screen, and can delay a command's request or response. */
function instrument() {
  const { fetch } = globalThis;
  Object.assign(globalThis, { screens: [], gate: undefined });
  const pass = async (gate, url) => {
    while (globalThis.gate === gate && url.includes("/commands")) await new Promise((resolve) => setTimeout(resolve, 10));
  };
  globalThis.fetch = async (url, init) => {
    if (localStorage.offline && url.includes("/commands")) throw new TypeError("offline");
    await pass("request", url);
    const response = await fetch(url, init);
    await pass("reply", url);
    return response;
  };
  new MutationObserver(() => screens.push(document.body?.textContent ?? "")).observe(document, { subtree: true, childList: true, characterData: true });
}

async function compile(project, node) {
  mkdirSync(join(project, "node_modules"));
  symlinkSync(PACKAGE, join(project, "node_modules/phalanx-client"));
  for (const name of ["react", "react-dom", "@types"]) symlinkSync(join(PACKAGE, "node_modules", name), join(project, "node_modules", name));
  const blocks = Array.from(readFileSync(GUIDE, "utf8").matchAll(/^```tsx\n(.*?)^```/gms), ([, code]) => code);
  const description = await fetch(`${node}/openapi.json`, { headers: { Authorization: `Bearer ${tokenOf("root")}` } });
  writeFileSync(join(project, "guide.tsx"), blocks.join("\n").replace("http://127.0.0.1:8080", node));
  writeFileSync(join(project, "openapi.json"), await description.text());
  writeFileSync(join(project, "package.json"), '{"type": "module"}');
  copyFileSync(new URL("react-page.tsx", import.meta.url), join(project, "page.tsx"));
  const run = (tool, ...args) => execFileSync(join(PACKAGE, "node_modules/.bin", tool), args, { cwd: project, stdio: "inherit" });
  run("openapi-typescript", "openapi.json", "-o", "api.ts");
  run("tsc", "--strict", "--skipLibCheck", "--jsx", "react-jsx", "--target", "es2022", "--module", "nodenext", "page.tsx");
}

test("the hooks", { timeout: 3 * TIMEOUT_MS }, async (suite) => {
  const project = mkdtempSync(join(tmpdir(), "phalanx-react-"));
  suite.after(() => rmSync(project, { recursive: true }));
  writeFileSync(join(project, "policy.toml"), POLICY);
  const site = await servePackage(suite, project);
  const node = await startNode(suite, { HTTP__ALLOWED_ORIGINS: site.url, AUTH__POLICY_FILE: join(project, "policy.toml") });
  await compile(project, node);
  const db = connect({ urls: node, token: tokenOf("root") });
  for (const owner of ["ada", "bob"]) await db.aggregate("account", `${owner}-1`).send("OpenAccount", { owner, currency: "EUR" });

  const props = { initial: await db.view("accounts").list({ owner: "ada" }), bobsToken: tokenOf("bob") };
  const html = renderToString(createElement((await import(join(project, "page.js"))).App, props));
  assert.match(html, /aria-busy="true".*\[ada-1\]/);
  const contents = `import { hydrateRoot } from "react-dom/client"; import { App, db } from "./page.js";
    db.setToken("${tokenOf("ada")}"); hydrateRoot(document.querySelector("main"), <App {...${JSON.stringify(props)}} />);`;
  await build({ stdin: { contents, resolveDir: project, loader: "jsx" }, jsx: "automatic", bundle: true, outfile: join(project, "bundle.js") });
  writeFileSync(join(project, "index.html"), `<!doctype html><main>${html}</main><script src="bundle.js"></script>`);

  const page = await (await openBrowser(suite)).newPage();
  const complaints = [];
  page.on("pageerror", (error) => complaints.push(error));
  page.on("console", (message) => message.type() === "error" && message.args().length > 0 && complaints.push(message.text()));
  await page.addInitScript(instrument);
  await page.goto(site.url);
  const press = (name) => page.getByRole("button", { name, exact: true }).first().click();
  const see = (text) => until(`the page shows ${text}`, async () => (await page.textContent("main")).includes(text));
  const hold = (gate) => page.evaluate((value) => void (globalThis.gate = value), gate);
  const takeScreens = () => page.evaluate(() => screens.splice(0));
  /** The successive values of one part of the screen since the last call. */
  const history = async (part) => (await takeScreens()).map((text) => part.exec(text)?.[0]).filter((text, index, all) => index === 0 || text !== all[index - 1]);

  await suite.test("rows and groups follow another client's write", async () => {
    await see("ada-1: 0 Withdraw");
    await db.aggregate("account", "ada-1").send("Deposit", { amount_cents: 150 });
    await see("ada-1: 150 Withdraw");
    await see("Total: 150");
  });

  await suite.test("an optimistic change stays until the view has the command", async () => {
    const resume = await pauseAccounts(node, { Authorization: `Bearer ${tokenOf("root")}` });
    await takeScreens();
    await Promise.all([page.waitForResponse(/Withdraw/), press("Withdraw")]);
    await see("ada-1: 50 (saving)");
    await resume();
    await see("Total: 50");
    await see("ada-1: 50 Withdraw");
    assert.deepEqual(await history(/ada-1: .*?W/), ["ada-1: 50 (saving) W", "ada-1: 50 W"]);
  });

  await suite.test("it shows before the node has the command, and is withdrawn at a rejection", async () => {
    await hold("request");
    await press("Withdraw");
    await see("ada-1: -50 (saving)");
    await hold(undefined);
    await see("ada-1: 50 Withdrawinsufficient-funds");
  });

  await suite.test("an added row stays optimistic until a late reply", async () => {
    await hold("reply");
    await takeScreens();
    await press("Open");
    await page.waitForSelector('[aria-busy="true"]');
    await see("[ada-1,ada-2?]Opening");
    await hold(undefined);
    await see("]OpenDollars");
    assert.deepEqual(await history(/\[.*\]/), ["[ada-1,ada-2?]", "[ada-1,ada-2]"]);
  });

  await suite.test("another user sees no row, rejection or queued command of the first", async () => {
    await page.evaluate(() => (localStorage.offline = "yes"));
    await press("Deposit");
    await see("1 waiting");
    await press("Switch");
    await see("bob-1: 0 Withdraw");
    await see("[bob-1]");
    const bobs = (await takeScreens()).filter((text) => text.includes("Hello bob"));
    assert.match(bobs[0], /loading/);
    for (const text of bobs) assert.doesNotMatch(text, /ada|insufficient|1 waiting|50/);
  });

  await suite.test("a queued command survives reloads, and counts once although its reply is lost", async () => {
    await page.reload();
    await see("1 waiting");
    await hold("reply");
    await page.evaluate(() => localStorage.clear());
    await see("Total: 150");
    await page.evaluate(() => (localStorage.offline = "yes"));
    await page.reload();
    await see("1 waiting");
    await see("ada-1: 150 Withdraw");
    await page.evaluate(() => localStorage.clear());
    await see("0 waiting");
    for (const text of await takeScreens()) assert.doesNotMatch(text, /250/);
  });

  await suite.test("autosave skips to the latest text, and the browser asks before unloading until it is stored", async () => {
    const texts = [];
    await page.route("**/Edit", (route) => {
      texts.push(route.request().postDataJSON().text);
      return route.fulfill({ json: { position: "0:0" } });
    });
    const asks = () => page.evaluate(() => !dispatchEvent(new Event("beforeunload", { cancelable: true })));
    await hold("reply");
    await page.getByRole("textbox").press("a");
    await until("the first text is sent", () => texts.length > 0);
    await page.keyboard.type("bcd");
    assert(await asks());
    await hold(undefined);
    await see("Saved");
    assert.deepEqual([texts, await asks()], [["a", "abcd"], false]);
  });

  await suite.test("another query shows neither the old rows nor the server's", async () => {
    await see("Total: 150");
    await takeScreens();
    await press("Dollars");
    await see("[]");
    assert.deepEqual(await history(/\[.*\]|loading/), ["loading", "[]"]);
  });
  assert.deepEqual(complaints, []);
});
