// The test kit computes the same cron times as a node.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";

import { nextTime } from "../src/testing/cron.js";

test("schedules give the listed times", () => {
  const lines = readFileSync(new URL("cron.txt", import.meta.url), "utf8").trim().split("\n");
  for (const line of lines.filter((it) => !it.startsWith("#"))) {
    const [cron = "", zone = "", ...texts] = line.split(" | ");
    const times = texts.map(Date.parse);
    if (times.length === 0) assert.throws(() => nextTime(cron, zone, 0), { name: "ContractError" }, line);
    assert.deepEqual(times.slice(0, -1).map((time) => nextTime(cron, zone, time)), times.slice(1), line);
  }
});
