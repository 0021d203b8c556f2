// A live list of the bank accounts that the stock `phalanx` binary serves. Every command goes through the offline
// queue, and the latest rows are cached so that the page also works offline. `?node=URL` sets the node's URL.

import { connect } from "../dist/index.js";

/** @typedef {{ id: string, owner: string, balance_cents: number, currency: string }} Account */

const node = new URLSearchParams(location.search).get("node") ?? "http://127.0.0.1:8080";
const db = connect({ urls: node });
const queue = db.queue({ principal: "guest" });
const ROWS = `rows of ${node}`;

/** @param {string} selector */
const find = (selector) => /** @type {HTMLElement} */ (document.querySelector(selector));

/**
 * @param {string} tag
 * @param {(string | Node)[]} children
 */
function element(tag, ...children) {
  const created = document.createElement(tag);
  created.append(...children);
  return created;
}

/** @param {unknown} error */
function showError(error) {
  find("#alert").textContent = String(error);
}

/**
 * @param {string} label
 * @param {() => Promise<unknown>} action
 */
function button(label, action) {
  const created = element("button", label);
  created.addEventListener("click", () => action().catch(showError));
  return created;
}

/** @param {Account} account */
function accountItem({ id, owner, balance_cents, currency }) {
  /** @param {string} command */
  const move = (command) => button(`${command} 10`, () => queue.add({ type: "account", id, command, body: { amount_cents: 1000 } }));
  const balance = `${(balance_cents / 100).toFixed(2)} ${currency}`;
  return element("li", element("span", owner), element("b", balance), move("Deposit"), move("Withdraw"));
}

/** @param {import("../dist/index.js").QueueEntry} entry */
function queueItem(entry) {
  const item = element("li", element("span", `${entry.command} for ${entry.id.slice(0, 8)}`), element("i", entry.status));
  if (entry.problem) {
    item.append(
      button("Skip", () => queue.resolve(entry, "continue")),
      button("Drop this and later commands", () => queue.resolve(entry, "drop")),
      element("small", entry.problem.detail),
    );
  }
  return item;
}

/** @param {import("../dist/index.js").LiveSnapshot<unknown>} snapshot */
function showAccounts({ status, rows, next_cursor, error }) {
  find("#status").textContent = {
    loading: "Connecting…",
    live: next_cursor ? "Live. These are the first 100 accounts." : "Live.",
    reconnecting: `No connection to ${node}. Balances may be out of date.`,
    paused: "Paused while this tab is hidden.",
    failed: `Stopped: ${error}`,
  }[status];
  if (rows) localStorage.setItem(ROWS, JSON.stringify(rows));
  find("#accounts").replaceChildren(...JSON.parse(localStorage.getItem(ROWS) ?? "[]").map(accountItem));
}

const accounts = db.view("accounts").live({ sort: "owner", limit: 100 });
accounts.subscribe(showAccounts);
showAccounts(accounts.getSnapshot());
queue.subscribe((entries) => find("#queue").replaceChildren(...entries.map(queueItem)));

const form = /** @type {HTMLFormElement} */ (find("form"));
form.addEventListener("submit", (event) => {
  event.preventDefault();
  const body = { owner: new FormData(form).get("owner"), currency: "EUR" };
  queue.add({ type: "account", id: crypto.randomUUID(), command: "OpenAccount", body }).then(() => form.reset(), showError);
});

// The service worker serves these files when the page is loaded offline.
const scripts = performance.getEntriesByType("resource").map(({ name }) => name).filter((url) => url.endsWith(".js"));
const cache = await caches.open("example");
cache
  .addAll([location.pathname, ...scripts])
  .then(() => navigator.serviceWorker.register("service-worker.js"))
  .catch((error) => console.warn("The offline copy of this page could not be updated.", error));
