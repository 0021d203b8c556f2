// Uses the console of the node whose URL is the first argument. A second argument is the token to sign in with.

import assert from "node:assert";

import { JSDOM, VirtualConsole } from "jsdom";

const [base, token] = process.argv.slice(2);
const virtualConsole = new VirtualConsole().on("jsdomError", (error) => {
  console.error(error);
  process.exit(1);
});
const { window } = await JSDOM.fromURL(`${base}/`, {
  runScripts: "dangerously",
  pretendToBeVisual: true,
  virtualConsole,
  beforeParse(window) {
    Object.assign(window, { AbortController, TextDecoderStream });
    window.fetch = (address, options) => fetch(new URL(address, window.location.href), options);
  },
});
const part = (id) => window.document.getElementById(id);

async function shows(id, text) {
  const deadline = Date.now() + 60_000;
  while (!part(id).textContent.includes(text)) {
    assert(Date.now() < deadline, `#${id} lacks ${text}: ${part(id).textContent}`);
    await new Promise((resume) => setTimeout(resume, 20));
  }
}

function submit(form, fields) {
  for (const [id, value] of Object.entries(fields)) part(id).value = value;
  part(form).requestSubmit();
}

assert.equal(part("login").hidden, !token);
if (token) {
  submit("login", { token: "wrong" });
  await shows("caller", "not known");
  submit("login", { token });
  await shows("caller", "root (admin)");
}
await shows("members", "cluster phalanx");
await shows("type", "account");
submit("whom", { type: "account", id: "ada" });
await shows("seen", "does not exist yet");
part("listen").click();
submit("order", { command: "OpenAccount", body: '{"owner":"Zoë","currency":"EUR"}' });
await shows("state", "Zoë");
submit("order", { command: "Deposit", body: '{"amount_cents":5}' });
await shows("changes", "MoneyDeposited");
await shows("log", "MoneyDeposited");
process.exit(0);
