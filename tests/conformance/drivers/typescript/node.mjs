// The driver in Node. The queue's store is one that an application might write: a JSON file that is replaced whole.

import { existsSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { pathToFileURL } from "node:url";
import { createDriver } from "./driver.mjs";

const installed = createRequire(`${resolve(process.env.CONFORMANCE_NPM)}/`).resolve("phalanx-client");
const stores = new Map();

function fileStore(path) {
  const load = () => (existsSync(path) ? JSON.parse(readFileSync(path, "utf8")) : []);
  const save = async (commands) => {
    writeFileSync(`${path}.new`, JSON.stringify(commands));
    renameSync(`${path}.new`, path);
  };
  let last = Promise.resolve();
  return {
    load: async () => load(),
    append: (command) => save([...load(), command]),
    update: (changed) => save(load().map((command) => changed.find(({ entryId }) => entryId === command.entryId) ?? command)),
    remove: (entryIds) => save(load().filter(({ entryId }) => !entryIds.includes(entryId))),
    exclusive(task) {
      const running = last.then(task);
      last = running.catch(() => {});
      return running;
    },
  };
}

function storeOf(name) {
  if (!stores.has(name)) stores.set(name, fileStore(join(process.env.CONFORMANCE_DIR, `${encodeURIComponent(name)}.json`)));
  return stores.get(name);
}

const answer = createDriver(await import(pathToFileURL(installed)), { storeOf });
for await (const line of createInterface({ input: process.stdin })) void answer(line).then(console.log);
process.exit(0);
