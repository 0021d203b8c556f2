// Draws zod fields and bodies, and compares bare fields with `z.object`: verdict, value and JSON Schema.

import assert from "node:assert/strict";
import { test } from "node:test";

import { z } from "zod";

import { objectSchema } from "../runtime/bare-fields.js";
import { jsonSchemaOf, validate } from "../runtime/schema.js";
import { Draw } from "./draw.js";

const SEED = Number(process.env.PHALANX_SEED ?? 1);
const OBJECTS = 1500;
const BODIES = 8;
const NAMES = ["a", "b", "c"];

const LEAVES: z.ZodType[] = [
  z.string(), z.string().trim().min(1), z.int().min(0), z.boolean(), z.null(), z.literal("x"), z.enum(["x", "y"]), z.any(), z.unknown(),
  z.coerce.string(), z.coerce.number(), z.coerce.boolean(), z.stringbool(), z.undefined(),
];

const WRAPPERS: ((inner: z.ZodType<any>) => z.ZodType)[] = [
  (it) => it.optional(),
  (it) => it.nullable(),
  (it) => it.nullish(),
  (it) => it.nonoptional(),
  (it) => it.exactOptional?.() ?? it,
  (it) => it.default("x"),
  (it) => it.prefault("x"),
  (it) => it.catch("x"),
  (it) => it.readonly(),
  (it) => it.describe("a field"),
  (it) => it.refine((value) => value !== "y"),
  (it) => it.refine((value) => value !== undefined),
  (it) => it.transform((value) => (value === "" ? undefined : (value ?? "none"))),
  (it) => it.pipe(z.any()),
  (it) => it.array(),
  (it) => it.or(z.int()),
  (it) => z.preprocess((value) => value ?? "x", it),
  (it) => z.lazy(() => it),
  (it) => z.object({ a: it }),
];

const VALUES = [undefined, undefined, undefined, null, "", "x", "y", " z ", "true", 0, 7, -1, true, [], ["x"], {}, { a: "x" }];

function described(schema: unknown, side: "input" | "output"): unknown {
  try {
    return jsonSchemaOf(schema, side, "schema");
  } catch {
    return "no JSON Schema";
  }
}

function outcome(schema: unknown, body: object): unknown {
  const result = validate(schema, structuredClone(body));
  return result.invalid ? result.invalid.pointer : Object.entries(result.value);
}

test("bare fields are exactly z.object", () => {
  const draw = new Draw(SEED);
  for (let round = 0; round < OBJECTS; round++) {
    const recipes = NAMES.slice(draw.below(NAMES.length)).map((name) => ({ name, leaf: draw.one(LEAVES), wrappers: draw.several(WRAPPERS, 3) }));
    const fields = Object.fromEntries(recipes.map(({ name, leaf, wrappers }) => [name, wrappers.reduce((it, wrap) => wrap(it), leaf)]));
    const subject = recipes.map(({ name, leaf, wrappers }) => `${name}: leaf ${LEAVES.indexOf(leaf)} in ${wrappers.join(", ")}`).join("\n");
    const [bare, object] = [objectSchema(fields, "schema"), z.object(fields)];
    for (let count = 0; count < BODIES; count++) {
      const body = JSON.parse(JSON.stringify(Object.fromEntries(NAMES.map((name) => [name, draw.one(VALUES)]))));
      assert.deepEqual({ subject, body, outcome: outcome(bare, body) }, { subject, body, outcome: outcome(object, body) });
    }
    for (const side of ["input", "output"] as const) {
      assert.deepEqual({ subject, side, schema: described(bare, side) }, { subject, side, schema: described(object, side) });
    }
  }
});
