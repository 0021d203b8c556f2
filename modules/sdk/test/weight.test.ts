// The limit on a state's size.

import assert from "node:assert/strict";
import process from "node:process";
import { test } from "node:test";

import { kit, set } from "./one-type.js";

test("a state may grow to a node's default limit", () => {
  const evolve = (_: unknown, { length }: { length: number }) => ({ text: "x".repeat(length) });
  const length = ((16 << 20) - 216) / 2;
  assert.equal(set({ evolve }, { length }).state.text.length, length);
  assert.throws(() => set({ evolve }, { length: length + 1 }), /grow to 16777218 bytes, but the limit is 16777216 \(modules.max_state_bytes\).*split it/);
});

test("a state above the limit replays and shrinks, but does not grow", (t) => {
  process.env.PHALANX__MODULES__MAX_STATE_BYTES = "1000";
  t.after(() => delete process.env.PHALANX__MODULES__MAX_STATE_BYTES);
  const evolve = (_: unknown, { total }: { total: number }) => ({ total, it: Array(total).fill("é😀") });
  const large = kit({ evolve }).aggregate("t").given({ type: "Set", data: { total: 100 } });
  const resized = (...totals: number[]) => totals.reduce((it, total) => it.when("Set", { total }), large).state.total;
  assert.equal(resized(100, 50, 0, 9), 9);
  assert.throws(() => resized(101), /max_state_bytes/);
  assert.throws(() => resized(50, 51), /max_state_bytes/);
  // `tests/api/modules/state_limit.rs` expects the same of a node.
  assert.throws(() => resized(9, 10), /grow to 1066 bytes, but the limit is 1000/);
});
