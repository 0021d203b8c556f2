import assert from "node:assert/strict";
import { test } from "node:test";
import { parse, refuseBigInts, stringify, trapBigInts } from "../dist/json.js";

test("only integers beyond the safe range become bigints", () => {
  const text = '[9007199254740991,9007199254740992,-9223372036854775808,0.1234567890123456,1e300,12345678901234567.5]';
  assert.deepEqual(parse(text), [2 ** 53 - 1, 2n ** 53n, -(2n ** 63n), 0.1234567890123456, 1e300, 12345678901234568]);
});

test("digits inside strings and names stay text", () => {
  const value = { "9007199254740993": 'a\\":9007199254740993,"\\', next: 9007199254740993n };
  assert.deepEqual(parse(stringify(value)), value);
  assert.equal(stringify({ n: -9007199254740993n }), '{"n":-9007199254740993}');
});

test("a number that would arrive as another value is refused", () => {
  assert.throws(() => stringify({ amount: 2 ** 53 }), { code: "unsafe-integer", message: /amount/ });
  assert.throws(() => stringify({ amount: NaN }), TypeError);
  assert.equal(stringify([1e300]), "[1e+300]");
});

test("without the option, a read throws and a write's result throws only at that member", () => {
  const result = { ok: true, state: { small: 1, large: [2n ** 60n] } };
  assert.throws(() => refuseBigInts(result), { code: "unsafe-integer" });
  trapBigInts(result);
  assert.equal(result.state.small, 1);
  assert.throws(() => result.state.large[0], { code: "unsafe-integer" });
});
