import assert from "node:assert/strict";
import { test } from "node:test";
import { Session } from "../dist/session.js";

const RESTORED = "3000000000";

/** A session that read `account/a` and a row at sequence number 7, then noticed a restore. */
function afterRestore() {
  const session = new Session();
  session.observe("0");
  const version = session.gave("account/a", 7, "0", true);
  const row = { sequence_number: 7 };
  session.gaveRow(row, "0");
  session.observe(RESTORED);
  return { session, version, row, timelineOf: (condition, name = "account/a") => session.expect(name, condition).timeline };
}

test("a version and a row keep their timeline, and a plain number until a fresh read", () => {
  const { session, version, row, timelineOf } = afterRestore();
  assert.deepEqual([version, row, { ...row }, 7].map((it) => timelineOf(it)), ["0", "0", "0", "0"]);
  assert.equal(timelineOf(3, "account/never-read"), "0");

  const watched = session.gave("account/a", 7, RESTORED);
  assert.deepEqual([timelineOf(watched), timelineOf(7)], [RESTORED, "0"]);

  session.gave("account/a", 7, RESTORED, true);
  assert.deepEqual([7, 8, version, row].map((it) => timelineOf(it)), [RESTORED, "0", "0", "0"]);
});

test("a late answer from before a restore does not make old numbers current", () => {
  const { session, timelineOf } = afterRestore();
  session.observe("0", "0");
  assert.equal(timelineOf(3, "account/never-read"), "0");
});

test("an export keeps the highest positions and the restore, and fits a cookie", () => {
  const { session } = afterRestore();
  for (let n = 0; n < 500; n++) session.wroteTo(`account/${"x".repeat(190)}${n}`, `${n % 64}:${3_000_001_000 - n}`, RESTORED);
  session.wroteTo("account/b", "0:3000000005", RESTORED);
  const token = session.export();
  assert.match(token, /^[\w-]{1,4000}$/);
  const imported = Session.import(token);
  assert.equal(imported.after(), session.after());
  assert.match(imported.after(), /^0:3000001000,1:3000000999,/);
  assert.equal(imported.positionOf("account/b"), "0:3000000005");
  assert.equal(imported.expect("account/a", 7).timeline, "0");
  assert.equal(Session.import("0:17,3:908").after(), "0:17,3:908");
  assert.throws(() => Session.import("nonsense"), /exportPositions/);
});
