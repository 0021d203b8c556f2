import assert from "node:assert/strict";
import { test } from "node:test";
import { nextBatch, sendable } from "../dist/queue/flush.js";

const command = (id, more) => ({ type: "account", id, command: "Deposit", body: "{}", key: "k", ...more });

test("a batch ends at another aggregate, another timeline, its limit and 1 MiB", () => {
  const on = (timeline) => command("a", { expected: { sequenceNumber: 1, timeline } });
  const large = command("a", { body: JSON.stringify({ text: "é".repeat(200_000) }) });
  assert.equal(nextBatch([command("a"), command("a"), command("b"), command("a")], 1000).length, 2);
  assert.equal(nextBatch([command("a"), on("0"), command("a"), on("5")], 1000).length, 3);
  assert.equal(nextBatch(Array(1001).fill(command("a")), 1000).length, 1000);
  assert.equal(nextBatch([large, large, large], 1000).length, 2);
});

test("a failure holds back only the later commands of its aggregate", () => {
  const commands = [command("a"), command("a", { failure: {} }), command("b"), command("a")];
  assert.deepEqual(sendable(commands).map((it) => commands.indexOf(it)), [0, 2]);
});
