// A retry finds its stored reply at the participants, also if its body has become invalid meanwhile.

import assert from "node:assert/strict";
import { test } from "node:test";

import { z } from "zod";

import { load } from "../runtime/load.js";
import { Runner } from "../runtime/runner.js";
import { participants } from "../runtime/transactions.js";

function named(schema: object, body: object, idsOf = (it: any): string[] => [it.from, it.to]) {
  const t = { commands: { Do: { decide: () => [] } }, events: { Done: { evolve: (state: unknown) => state } } };
  const Move = { schema, participants: (it: any) => idsOf(it).map((id) => ({ type: "t", id })), decide: () => [] };
  const runner = new Runner(load({ api: 3, aggregates: { t }, transactions: { Move } }).module, () => "");
  const result = participants(runner, "Move", body, 0);
  return [result.invalid?.pointer, result.participants.map((it) => it.id)];
}

test("an invalid body has the participants that it had while it was valid", () => {
  const fields = { from: z.string().trim().toLowerCase().max(3), to: z.string().default("bank"), amount: z.int().max(50) };
  for (const schema of [fields, z.object(fields), z.object(fields).refine(() => true)]) {
    assert.deepEqual(named(schema, { from: " Ada", amount: 50 }), [undefined, ["ada", "bank"]]);
    assert.deepEqual(named(schema, { from: " Ada", amount: 70 }), ["/amount", ["ada", "bank"]]);
    assert.deepEqual(named(schema, { from: " Grace", amount: 1 }), ["/from", ["grace", "bank"]]);
    assert.deepEqual(named(schema, { from: [], amount: 1 }), ["/from", ["bank"]]);
  }
  const lines = z.array(z.object({ to: z.string().trim(), amount: z.int().max(50) }));
  const ids = (it: any) => it.lines.map((line: any) => line.to);
  assert.deepEqual(named({ lines }, { lines: [{ to: " a ", amount: 70 }] }, ids), ["/lines/0/amount", ["a"]]);
});
