// Draws zod schemas and values, and compares each shortcut with zod: verdict, value and order of keys.

import assert from "node:assert/strict";
import { test } from "node:test";

import { z } from "zod";

import { objectSchema } from "../runtime/bare-fields.js";
import { prepareDecider } from "../runtime/prepared.js";
import { Reads } from "../runtime/reads.js";
import { validate } from "../runtime/schema.js";
import { shortcutOf } from "../runtime/shortcuts.js";
import { Draw } from "./draw.js";

const SEED = Number(process.env.PHALANX_SEED ?? 1);
const SCHEMAS = 3000;
const BODIES = 12;

const TEXTS = ["", "x", "y", "xy", "xyz", "wxyz", " x", "X", "😀", "😀😀", "😀x", "a@example.com", " https://example.com", "https://example.com"];
const NUMBERS = [0, -0, 1, 2, 3, 10, -1, 1.5, 2 ** 31, 2 ** 53, NaN, Infinity];
const OTHERS = [undefined, null, true, false, [], {}, "1", new Date(0)];

/** A schema, and a function that draws a value which often fits it. */
type Case = [schema: z.ZodType, value: (draw: Draw) => unknown];

const of = (values: unknown[], ...schemas: z.ZodType[]) => schemas.map((schema): Case => [schema, (draw) => draw.one(values)]);
const LEAVES = [
  ...of(TEXTS, z.string(), z.string().min(1), z.string().min(2), z.string().max(2), z.string().length(2), z.string().min(1).max(3).min(3)),
  ...of(TEXTS, z.string().trim(), z.string().trim().min(2), z.string().toLowerCase(), z.string().regex(/^x/g), z.email(), z.url()),
  ...of(TEXTS, z.string().refine((it) => it !== "x"), z.coerce.string(), z.enum(["x", "y"]), z.literal("x"), z.string().catch("c")),
  ...of(NUMBERS, z.number(), z.int(), z.int32(), z.number().int(), z.int().positive(), z.int().min(1).max(3), z.number().gt(1).lt(3)),
  ...of(NUMBERS, z.int().multipleOf(2), z.coerce.number(), z.literal([0, 1]), z.number().overwrite((it) => it * 2), z.int().refine((it) => it > 1)),
  ...of([true, false], z.boolean(), z.boolean().refine(Boolean)),
];

const WRAPPERS: ((inner: z.ZodType<any>) => z.ZodType)[] = [
  (it) => it.optional(),
  (it) => it.nullable(),
  (it) => it.nullish(),
  (it) => it.exactOptional?.() ?? it,
  (it) => it.default("x"),
  (it) => it.default("x").optional(),
  (it) => it.default("x").nullish(),
  (it) => it.optional().refine((value) => value !== undefined),
  (it) => it.transform((value) => [value]),
];

function drawObject(draw: Draw, depth: number, make: (fields: Record<string, z.ZodType>) => any): Case {
  const fields = draw.several(["b", "a", "c", "7", "toString"], 3).map((name) => [name, ...drawCase(draw, depth)] as const);
  const value = (it: Draw) => {
    const entries = fields.filter(() => it.below(8) > 0).map(([name, , valueOf]) => [name, valueOf(it)]);
    if (it.below(10) === 0) entries.push(["extra", it.one(OTHERS)]);
    return Object.fromEntries(it.below(2) ? entries : entries.toReversed());
  };
  return [make(Object.fromEntries(fields.map(([name, schema]) => [name, schema]))), value];
}

function drawCase(draw: Draw, depth: number): Case {
  const kind = depth > 0 ? draw.below(5) : 2;
  let [schema, value] = draw.one(LEAVES);
  if (kind === 0) [schema, value] = drawObject(draw, depth - 1, draw.one<any>([z.object, z.strictObject, z.looseObject, (it: any) => z.object(it).refine(() => false)]));
  if (kind === 1) {
    const [item, valueOf] = drawCase(draw, depth - 1);
    schema = draw.one([item.array(), item.array().min(1), item.array().max(1), item.array().length(2), item.array().refine((it) => it.length > 1)]);
    value = (it) => Array.from({ length: it.below(3) }, () => valueOf(it));
  }
  return [draw.below(3) ? schema : draw.one(WRAPPERS)(schema), (it) => (it.below(10) ? value(it) : it.one(OTHERS))];
}

test("a shortcut gives what zod gives, or nothing", () => {
  const draw = new Draw(SEED);
  let taken = 0;
  for (let round = 0; round < SCHEMAS; round++) {
    const [schema, valueOf] = drawObject(draw, 2, draw.one<any>([z.object, (it: any) => objectSchema(it, "schema")]));
    for (let count = 0; count < BODIES; count++) {
      const body = valueOf(draw);
      const quick = shortcutOf(schema)?.(body);
      if (quick === undefined) continue;
      if (Object.keys(quick).length > 0) taken++;
      const result = validate(schema, body);
      assert.deepEqual({ round, body, result }, { round, body, result: { value: quick } });
      assert.equal(JSON.stringify(result), JSON.stringify({ value: quick }));
      assert.deepEqual(quick, body);
    }
  }
  assert.ok(taken > SCHEMAS / 2, `only ${taken} bodies took a shortcut`);
});

test("a schema that refers to itself has no shortcut", () => {
  const tree: z.ZodType = z.object({
    get children() {
      return z.array(tree);
    },
  });
  assert.equal(shortcutOf(tree), undefined);
});

test("decide gets its context however it names its parameters", () => {
  const takes = (decide: (...values: any[]) => unknown) => prepareDecider({ decide }, new Reads({})).takesContext;
  const third = (a: any, b: any, c: any) => [a, b, c];
  function all() {
    return arguments;
  }
  for (const decide of [third, third.bind(null, 1), all, (a: any, b: any, c = {}) => [a, b, c], (...values: any[]) => values]) {
    assert.ok(takes(decide), String(decide));
  }
  for (const decide of [(a: any) => a, (a: any, { b: [c] }: any) => [a, c]]) assert.ok(!takes(decide), String(decide));
});
