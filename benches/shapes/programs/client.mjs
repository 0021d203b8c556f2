// Does one task with the TypeScript client, and prints whether its result is right. `client.py` has the same tasks.

import { createInterface } from "node:readline";
import { connect } from "phalanx-client";

const db = connect({ urls: [process.argv[2]] });
const size = Number(process.argv[3]);
const writes = Math.floor(size / 10) + 1;
const deposit = { type: "account", id: "p0!a0", command: "Deposit", body: { amount_cents: 1 } };
const account = db.aggregate(deposit.type, deposit.id);

/**
 * Reads a number from the first message, sends the deposits, and waits until a message has counted them.
 * @type {<T>(messages: AsyncIterable<T>, numberOf: (message: T) => number) => Promise<boolean>}
 */
async function follow(messages, numberOf) {
  let first;
  for await (const message of messages) {
    if (first !== undefined && numberOf(message) === first + writes) return true;
    if (first === undefined && (await tasks.send())) first = numberOf(message);
  }
  return false;
}

/** @type {Record<string, () => Promise<boolean>>} */
const tasks = {
  async rows() {
    const ids = new Set();
    for await (const row of db.view("accounts").rows()) ids.add(row.id);
    return ids.size === size;
  },
  async events() {
    const ids = new Set();
    for await (const event of db.events({ after: "start" })) if (ids.add(event.id).size === 2 * size) return true;
    return false;
  },
  async worker() {
    const [ids, stop] = [new Set(), new AbortController()];
    await db.subscription("worker").work((event) => void (ids.add(event.id).size === size && stop.abort()), { signal: stop.signal });
    return ids.size === size;
  },
  async send() {
    for (let sent = 0; sent < writes; sent++) if (!(await account.send(deposit.command, deposit.body)).ok) return false;
    return true;
  },
  batch: async () => (await db.batch(Array.from({ length: writes }, () => deposit))).every((each) => each.status === "accepted"),
  watch: () => follow(account.watch(), (state) => state.sequence_number),
  live: () => follow(db.view("accounts").live({ sort: "-balance_cents", limit: Math.min(size, 1000) }), (rows) => rows[0].balance_cents),
  async queue() {
    const stored = new Map();
    const store = {
      load: async () => [...stored.values()],
      append: async (command) => void stored.set(command.entryId, command),
      update: async (commands) => commands.forEach((it) => stored.has(it.entryId) && stored.set(it.entryId, it)),
      remove: async (ids) => ids.forEach((id) => stored.delete(id)),
    };
    let accepted = 0;
    const queue = db.queue({ principal: "ada", store, onResult: (_entry, { status }) => (accepted += status === "accepted") });
    await Promise.all(Array.from({ length: writes }, () => queue.add(deposit)));
    await queue.flush();
    return accepted === writes;
  },
};

await db.view("accounts").get(deposit.id); // The first request loads code and connects.
console.log("ready");
for await (const task of createInterface(process.stdin)) console.log(await tasks[task]());
