// A function that reads a field which its argument's schema does not declare.

import assert from "node:assert/strict";
import { test } from "node:test";

import { testkit } from "phalanx-sdk/testing";
import { z } from "zod";

import { definition, kit, set } from "./one-type.js";

const fields = { n: z.int().default(0), note: z.string().optional() };
const declared = { state: fields, body: fields, data: fields };
const event = (data: object) => [{ type: "Set", data }];

test("a misspelt field fails the command", () => {
  const cases: [object, RegExp][] = [
    [{ decide: (s: any, b: any) => (b.n > s.limit ? [] : event(b)) }, /it reads `limit`, which the state does not have.*`decide` of t.Set/],
    [{ decide: (_: any, b: any) => event({ n: 1, note: b?.notes }) }, /`notes`, which the body/],
    [{ decide: (_: any, { n, notes = "" }: any) => event({ n, note: notes }) }, /`notes`, which the body/],
    [{ decide: (_: any, b: any, ctx: any) => event({ ...b, note: `${ctx.aggregateId}` }) }, /`aggregateId`, which the context/],
    [{ evolve: (s: any, d: any) => ({ ...s, note: d.notes }) }, /`notes`, which the event.*`evolve` of t.Set/],
    [{ effects: (s: any) => [{ send: "t", id: `${s.owner}`, command: "Set", body: {} }] }, /`owner`, which the state.*`effects`/],
    [{ unique: { note: (s: any) => s.notes } }, /`notes`, which the state.*`unique`/],
    [{ data: { properties: { n: {} } }, evolve: (s: any, d: any) => ({ ...s, note: d.note }) }, /`note`, which the event/],
    [
      {
        evolve(s: any, d: any) {
          const { notes } = d;
          return { ...s, note: notes };
        },
      },
      /`notes`, which the event/,
    ],
  ];
  for (const [parts, message] of cases) assert.throws(() => set({ ...declared, ...parts }, { n: 1 }), message);
});

test("a replay and an older module may read one", () => {
  const evolve = (s: any, d: any) => ({ ...s, note: d.notes ?? "none" });
  kit({ ...declared, evolve }).aggregate("t").given({ type: "Set", data: { n: 1 } }).thenState({ n: 0, note: "none" });
  set({ api: 2, initial: {}, data: z.object(fields), evolve }, {}).thenState({ note: "none" });
});

test("correct code is not mistaken for that", () => {
  const cases: object[] = [
    { evolve: (s: any, d: any) => ({ ...s, n: d.note === undefined ? 1 : 2 }) },
    // oxlint-disable-next-line no-shadow -- the inner name must not be taken for the event's data
    { evolve: (s: any, d: any) => ({ ...s, n: [{ count: d.n }].map((d) => d.count)[0] }) },
    { data: z.looseObject(fields), evolve: (s: any, d: any) => ({ ...s, n: d.other ?? 1 }) },
    { body: z.object(fields).transform(({ n }) => ({ count: n })), decide: (_: any, b: any) => event({ n: b.count }) },
    { decide: (_: any, b: any) => ((b.count = b.n), event({ n: b.count })) },
    { decide: (_: any, b: any, ctx: any) => ("b.other" !== ctx.uuid() && "ctx.other" !== b.toString() ? event(b) : []) },
    { evolve: (s: any, d: any) => (["d.other"].includes(s.note) ? s : d) },
  ];
  for (const parts of cases) set({ ...declared, ...parts }, { n: 1 }).thenState({ n: 1 });
  set({ initial: {}, evolve: (s: any) => ({ n: s.n ?? 1 }) }, {}).thenState({ n: 1 });
});

test("a function that several events share may read the fields of each", () => {
  const module = definition({ ...declared, evolve: (s: any, d: any) => ({ ...s, n: d.count ?? d.n }) });
  const { events } = module.aggregates.t;
  events.Counted = { schema: { count: z.int() }, evolve: events.Set.evolve };
  (testkit(module) as any).aggregate("t").when("Set", { n: 1 }).thenState({ n: 1 });
});
