// Windows of Chromium on the example's page. With TEAMS_SCREENSHOTS, `look` saves a picture into that folder.

import { createRequire } from "node:module";
import { TIMEOUT_MS } from "./cluster.mjs";

const { chromium } = createRequire(`${process.env.CLIENTS_HOME}/npm/`)("playwright-core");

export const errors = [];
export const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM,
  // Chromium's launcher is a shell script, which needs a PATH.
  env: { ...process.env, PATH: "/usr/bin:/bin" },
  args: ["--disable-gpu", "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"],
});

process.once("uncaughtException", async (error) => {
  console.error(error, errors);
  for (const context of browser.contexts()) console.error("A window shows:", JSON.stringify(await context.pages()[0].innerText("body")));
  process.exit(1);
});

/** Runs in the page: records every state of the document list, as [title, text] pairs. */
function record() {
  globalThis.shown = [];
  new MutationObserver(() => {
    const items = [...document.querySelectorAll('[aria-label="Documents"] li')];
    globalThis.shown.push(items.map((item) => [item.querySelector("b").textContent, item.querySelector("small").textContent]));
  }).observe(document, { subtree: true, childList: true, characterData: true });
}

export async function open(link) {
  const context = await browser.newContext({ viewport: { width: 1150, height: 760 }, locale: "en-GB", timezoneId: "Europe/Berlin" });
  context.setDefaultTimeout(TIMEOUT_MS);
  context.on("weberror", (error) => errors.push(error.error()));
  context.on("dialog", (dialog) => dialog.accept());
  await context.addInitScript(`(${record})()`);
  const page = await context.newPage();
  await page.goto(link);
  const row = (title) => page.getByRole("listitem").filter({ has: page.getByText(title, { exact: true }) });
  return {
    page,
    press: (name, title) => (title ? row(title) : page).getByRole("button", { name, exact: true }).click(),
    see: (text) => page.getByText(text).first().waitFor(),
    miss: (text) => page.getByText(text).first().waitFor({ state: "detached" }),
    history: () => page.evaluate(() => globalThis.shown),
    look: (name) => process.env.TEAMS_SCREENSHOTS && page.screenshot({ path: `${process.env.TEAMS_SCREENSHOTS}/${name}.png` }),
    async submit(field, value) {
      await page.getByLabel(field).fill(value);
      await page.getByLabel(field).press("Enter");
    },
  };
}
