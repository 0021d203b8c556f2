// The globals of a module, compared with those of Node.js.

import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { test } from "node:test";

import { testkit } from "phalanx-sdk/testing";

function inModule<T>(code: () => T): T {
  const results: T[] = [];
  const lab = { commands: { Run: { decide: () => (results.push(code()), []) } } };
  (testkit as any)({ api: 3, aggregates: { lab } }).aggregate("lab").when("Run");
  return results[0] as T;
}

function seeded(seed: number) {
  return (below: number) => (seed = (seed * 48_271) % 2_147_483_647) % below;
}

/** Every comparison of a sort, and its result. */
function sortTrace(seed: number): string {
  const random = seeded(seed * 7919);
  const length = random(seed % 20 ? 150 : 4000);
  const [noise, period, errors] = [1 + random(2 ** random(12)), 1 + random(length + 1), 1 + random(2 ** random(12))];
  const keys = Array.from({ length }, (_, at) => (at % period >> 2) + random(noise));
  const [tie, direction] = [random(3) - 1, random(2) ? 1 : -1];
  const trace: number[] = [];
  const sorted = [...keys.keys()].sort((a, b) => {
    trace.push(a, b);
    return random(errors) ? direction * (keys[a]! - keys[b]!) || tie : random(3) - 1;
  });
  return `${trace};${sorted}`;
}

// Replays depend on these comparisons, so they are pinned. Later versions of V8 make others for short arrays.
test("sort makes the comparisons of Node.js 20, however inconsistent their answers are", () => {
  const traces = Array.from({ length: 600 }, (_, at) => inModule(() => sortTrace(at + 1)));
  assert.equal(hash("sha256", traces.join("\n")), "9960b5337a497cb419bed32fe1105a65ca51579889fbf4205090649fe40332f8");
});

test("a format is that of Node.js, or is refused", () => {
  const digits = ["numeric", "2-digit"];
  const choices: Record<string, unknown[]> = {
    weekday: [undefined, undefined, "long", "short"],
    era: [undefined, undefined, undefined, "short"],
    year: digits,
    month: [...digits, "long", "short"],
    day: digits,
    hour: digits,
    minute: digits,
    second: digits,
    fractionalSecondDigits: [undefined, undefined, 1, 3],
    hourCycle: ["h12", "h23"],
    timeZoneName: [undefined, "longOffset", "shortOffset"],
  };
  const times = [-7e13, -4e12, -1, Date.UTC(2021, 0, 5, 3, 34, 9, 7), Date.UTC(2005, 8, 30, 14, 30), 8.64e15];
  const random = seeded(1);
  let supported = 0;
  for (let count = Number(process.env.FORMAT_CASES ?? 1000); count > 0; count--) {
    const chosen = Object.entries(choices).filter(() => random(4));
    const options = { ...Object.fromEntries(chosen.map(([name, all]) => [name, all[random(all.length)]])), timeZone: "America/St_Johns" };
    const formatted = () => {
      const format = new Intl.DateTimeFormat("en-US", options);
      const results = times.map((time) => [format.format(time), format.formatToParts(time)]);
      // Only some Node.js versions print a narrow no-break space.
      return [JSON.stringify(results).replaceAll("\u202f", " "), format.resolvedOptions(), options];
    };
    let found;
    try {
      found = inModule(formatted);
    } catch (error) {
      assert.match(String(error), /does not support the combination/);
      continue;
    }
    assert.deepEqual(found, formatted());
    supported++;
  }
  assert.ok(supported > 100);
});

test("a format that a library keeps works after the call, and Node's globals are back", () => {
  const globals = () => [globalThis, Intl, Date.now, [].sort, Intl.DateTimeFormat.prototype.formatToParts, URLSearchParams, Headers];
  const before = globals();
  assert.equal(inModule(() => new Intl.DateTimeFormat("en", { timeZone: "America/Lima" })).format(0), "12/31/1969");
  globals().forEach((it, at) => assert.equal(it, before[at]));
});

test("TextDecoder reads byte order marks and views as Node.js does", () => {
  const bytes = Uint8Array.of(0, 0xef, 0xbb, 0xbf, 0xc3, 0xa9, 0x21);
  const inputs = [bytes.subarray(1), new DataView(bytes.buffer, 4, 2), new Uint16Array(bytes.buffer, 4, 1), bytes.buffer, undefined];
  const decoded = () => inputs.flatMap((it) => [new TextDecoder().decode(it), new TextDecoder("UTF8", { ignoreBOM: true }).decode(it)]);
  assert.deepEqual(inModule(decoded), decoded());
  for (const input of [Uint8Array.of(0xff), "text"]) assert.throws(() => inModule(() => new TextDecoder().decode(input as any)), { name: "TypeError" });
});

test("structuredClone copies as Node.js does", () => {
  const bytes = Uint8Array.of(1, 2, 3, 4);
  const value: any = {
    views: [bytes.subarray(1), new DataView(bytes.buffer, 2), bytes.buffer, Float64Array.of(0.5)],
    others: [new Date(7), /a/gu, new Map([[{ a: 1 }, new Set([1n])]]), Object("text"), new RangeError("far"), JSON.parse('{"__proto__": 1}')],
  };
  value.self = value;
  const copy = inModule(() => structuredClone(value));
  assert.deepEqual(copy, structuredClone(value));
  assert.ok(copy.self === copy && copy.views[0].buffer === copy.views[2] && copy.views[2] !== bytes.buffer);
  for (const part of [() => 1, Symbol(), new WeakMap()]) assert.throws(() => inModule(() => structuredClone([part])), { name: "DataCloneError" });
});

test("Node's Temporal, which temporal-polyfill exports, has the module's clock and refusals", () => {
  const { Temporal } = globalThis as any;
  const berlin = () => Temporal.Instant.fromEpochMilliseconds(0).toZonedDateTimeISO("Europe/Berlin");
  const inEvolve = (code: () => unknown) => {
    const lab = { commands: { Run: { decide: () => [{ type: "Ran" }] } }, events: { Ran: { evolve: (state: unknown) => (code(), state) } } };
    (testkit as any)({ api: 3, aggregates: { lab } }).aggregate("lab").when("Run");
  };
  assert.equal(inModule(() => Temporal.Now.instant().epochMilliseconds - Date.now()), 0);
  assert.equal(inModule(() => Temporal.Now.plainDateISO().toString()), inModule(() => new Date().toISOString().slice(0, 10)));
  assert.equal(inModule(() => berlin().hour), 1);
  assert.throws(() => inModule(() => berlin().toPlainDate().toLocaleString("de")), /the locale `de`/);

  inEvolve(() => Temporal.PlainDate.from("2021-03-28").toZonedDateTime("UTC").add({ days: 1 }));
  assert.throws(() => inEvolve(() => Temporal.Now.plainTimeISO()), /the current time is not available here/);
  assert.throws(() => inEvolve(() => berlin().hour), /time zones are not available here/);
  assert.throws(() => inEvolve(() => Temporal.ZonedDateTime.from("2021-03-28T12:00[Europe/Berlin]")), /time zones are not available here/);
  assert.ok(Temporal.Now.instant().epochMilliseconds > berlin().add({ years: 50 }).epochMilliseconds);
});
