// Draws schemas, valid states and changes, and compares the check of what has changed with validating the whole state.

import assert from "node:assert/strict";
import { test } from "node:test";
import { isDeepStrictEqual } from "node:util";

import { z } from "zod";

import { ContractError, seal } from "../runtime/json.js";
import { checkState } from "../runtime/states.js";
import { Draw } from "./draw.js";

const draw = new Draw(Number(process.env.PHALANX_SEED ?? 1));
const SCHEMAS = 400;
const CHANGES = 15;
const STRAY = [-1, 3, 0.5, "long", "x", "y", null, true, {}, [], { other: 1 }, [1]];

/** A schema, and a way to draw its valid values. */
type Drawn = { schema: z.ZodType; value: () => unknown };

const LEAVES: Drawn[] = [
  { schema: z.int().min(0), value: () => draw.below(5) },
  { schema: z.string().max(2), value: () => draw.one(["a", "bb"]) },
  { schema: z.enum(["x", "y"]), value: () => draw.one(["x", "y"]) },
  { schema: z.boolean(), value: () => true },
];

const CONTAINERS: ((a: Drawn, b: Drawn) => Drawn)[] = [
  (a, b) => ({ schema: z.object({ a: a.schema, b: b.schema.optional() }), value: () => ({ a: a.value(), b: draw.one([b.value(), undefined]) }) }),
  (a) => ({ schema: z.array(a.schema).max(3), value: () => Array.from({ length: draw.below(4) }, a.value) }),
  (a) => ({ schema: z.record(z.string(), a.schema), value: () => ({ p: a.value(), q: a.value() }) }),
  (a) => ({ schema: a.schema.nullable(), value: () => draw.one([a.value(), null]) }),
  (a, b) => ({ schema: z.tuple([a.schema, b.schema]), value: () => [a.value(), b.value()] }),
  (a) => ({ schema: z.union([a.schema, z.literal("u")]), value: () => draw.one([a.value(), "u"]) }),
  (a) => ({ schema: z.lazy(() => a.schema).readonly(), value: a.value }),
  (a, b) => ({
    schema: z.discriminatedUnion("tag", [z.object({ tag: z.literal("x"), a: a.schema }), z.object({ tag: z.literal("y"), b: b.schema })]),
    value: () => draw.one([{ tag: "x", a: a.value() }, { tag: "y", b: b.value() }]),
  }),
];

function drawn(depth: number): Drawn {
  return depth === 0 ? draw.one(LEAVES) : draw.one(CONTAINERS)(drawn(depth - 1), drawn(draw.below(depth)));
}

/** Changes one part, and shares the others, as `evolve` does. */
function changed(value: any): unknown {
  const key = typeof value === "object" && value !== null ? draw.one(Object.keys(value)) : undefined;
  if (key === undefined || draw.below(6) === 0) return draw.one(STRAY);
  const inner = changed(value[key]);
  if (Array.isArray(value)) return draw.one([[...value, value[0]], value.slice(1), value.toReversed(), value.with(Number(key), inner)]);
  return { ...value, ...draw.one([{ other: inner }, { [key]: undefined }, { [key]: inner }, { [key]: inner }]) };
}

function passes(state: object, after: unknown, before: unknown): boolean {
  try {
    checkState({ state, events: {} }, after, before, [], "Set");
    return true;
  } catch (error) {
    if (error instanceof ContractError) return false;
    throw error;
  }
}

test("a change of a valid state has the verdict of the whole schema", () => {
  for (let round = 0; round < SCHEMAS; round++) {
    const top = drawn(1 + draw.below(3));
    const zod = z.object({ top: top.schema });
    const plain = z.toJSONSchema(zod);
    for (let count = 0; count < CHANGES; count++) {
      const before = seal({ top: top.value() }, "the state");
      const after = seal({ top: count % 5 === 0 ? top.value() : changed(before.top) }, "the state");
      const isValid = isDeepStrictEqual(zod.safeParse(after).data, after);
      for (const state of [zod, plain]) assert.equal(passes(state, after, before), isValid, JSON.stringify({ plain, before, after }));
    }
  }
});
