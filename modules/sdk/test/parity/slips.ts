// Generates a module with one aggregate type for each planted slip, and says what each request must give.

import { toStandardJsonSchema } from "@valibot/to-json-schema";
import * as v from "valibot";
import { z } from "zod";

import { Draw } from "../draw.js";

const DIALECTS = ["bare", "zod", "valibot", "plain"] as const;
type Dialect = (typeof DIALECTS)[number];
/** One schema in each library. */
type Schemas = { zod: z.ZodType<any>; valibot: any; plain: object };

export interface Request {
  route: "send" | "transact" | "receive";
  id: string;
  body: object;
  /** The aggregate's state after the request, or why there is none. */
  expected: object | "invalid" | "failed";
}

export interface Planted {
  type: string;
  description: string;
  requests: Request[];
}

function object(fields: Record<string, Schemas>): Schemas {
  const each = (library: keyof Schemas) => Object.fromEntries(Object.entries(fields).map(([name, it]) => [name, it[library]]));
  return { zod: z.object(each("zod")), valibot: v.object(each("valibot")), plain: { type: "object", properties: each("plain"), required: Object.keys(fields) } };
}

const literal = (it: string): Schemas => ({ zod: z.literal(it), valibot: v.literal(it), plain: { const: it } });
const INTEGER: Schemas = { zod: z.int(), valibot: v.pipe(v.number(), v.integer()), plain: { type: "integer" } };
const NATURAL: Schemas = { zod: z.int().min(0), valibot: v.pipe(v.number(), v.minValue(0)), plain: { type: "integer", minimum: 0 } };

/** What may lie between the top of a schema and the object that has the slip. */
const LAYERS: { name: string; schemas: (inner: Schemas) => Schemas; value: (inner: unknown) => unknown }[] = [
  { name: "object", schemas: (inner) => object({ inner }), value: (inner) => ({ inner }) },
  {
    name: "array",
    schemas: (it) => ({ zod: z.array(it.zod).max(500), valibot: v.array(it.valibot), plain: { type: "array", items: it.plain } }),
    value: (inner) => [inner],
  },
  {
    name: "record",
    schemas: (it) => ({ zod: z.record(z.string(), it.zod), valibot: v.record(v.string(), it.valibot), plain: { type: "object", additionalProperties: it.plain } }),
    value: (inner) => ({ key: inner }),
  },
  {
    name: "nullable",
    schemas: (it) => ({ zod: it.zod.nullable(), valibot: v.nullable(it.valibot), plain: { anyOf: [it.plain, { type: "null" }] } }),
    value: (inner) => inner,
  },
  {
    name: "union",
    schemas(inner) {
      const [none, some] = [object({ kind: literal("none") }), object({ kind: literal("some"), inner })];
      const zod = z.discriminatedUnion("kind", [none.zod, some.zod] as any);
      return { zod, valibot: v.variant("kind", [none.valibot, some.valibot]), plain: { oneOf: [none.plain, some.plain] } };
    },
    value: (inner) => ({ kind: "some", inner }),
  },
];

/** The parts from which a slip builds its type. */
interface Ground {
  type: string;
  /** The schema of `value`, whose innermost object has these fields. */
  schema: (fields: Record<string, Schemas>) => object;
  value: (innermost: object) => object;
}

/** How a type differs from one that stores the body of `Set` as its state. */
interface Variation {
  body?: object;
  data?: object;
  state?: object;
  decide?: (state: any, body: any) => unknown;
  effects?: (state: any, data: any, context: any) => unknown;
  reply?: object;
  /** The body that the type's inbox and transaction send. */
  made?: object;
  requests: Partial<Request>[];
}

const N = { n: INTEGER };
const WIDE = { n: INTEGER, extra: INTEGER };
const stores = (data: object) => () => [{ type: "Set", data }];
const zodOnly = (zod: z.ZodType<any>): Schemas => ({ ...INTEGER, zod });
const fails = (effect: object | undefined, reply?: object): Variation => ({ effects: () => effect && [effect], reply, requests: [{ expected: "failed" }] });
const ZOD: Dialect[] = ["bare", "zod"];

const SLIPS: { name: string; dialects?: Dialect[]; plant: (ground: Ground) => Variation }[] = [
  {
    name: "no slip",
    plant: ({ value }) => ({
      effects: (_state, data) => [{ timer: "later", at: 4e12, command: "Reply", body: data }],
      requests: [{}, { body: value({ n: 2 }) }, { route: "transact", id: "b" }, { route: "receive", id: "c" }],
    }),
  },
  { name: "a client misspells a field", plant: ({ value }) => ({ requests: [{ body: value({ n: 1, extra: 1 }), expected: "invalid" }] }) },
  {
    name: "a client misspells a field of a transaction",
    plant: ({ value }) => ({ requests: [{ route: "transact", body: value({ n: 1, extra: 1 }), expected: "invalid" }] }),
  },
  {
    name: "the event's schema lacks a field",
    dialects: [...ZOD, "valibot"],
    plant: ({ schema, value }) => ({ body: schema(WIDE), requests: [{ body: value({ n: 1, extra: 1 }), expected: "failed" }] }),
  },
  {
    name: "the state leaves its range",
    plant: ({ schema, value }) => ({ state: schema({ n: NATURAL }), requests: [{}, { body: value({ n: -50 }), expected: "failed" }] }),
  },
  {
    name: "the state's schema lacks a field",
    plant: ({ schema, value }) => ({ data: schema(WIDE), decide: stores(value({ n: 1, extra: 1 })), requests: [{ expected: "failed" }] }),
  },
  {
    name: "decide pushes into a nested default",
    dialects: ZOD,
    plant({ value }) {
      const body = { cart: z.object({ lines: z.array(z.int()) }).default({ lines: [] }) };
      const decide = (_state: any, { cart }: any) => [{ type: "Set", data: value({ n: cart.lines.push(1) }) }];
      return { body, decide, requests: ["a", "b", "c"].map((id) => ({ id, body: {}, expected: value({ n: 1 }) })) };
    },
  },
  {
    name: "a schema converts twice",
    dialects: ZOD,
    plant({ schema }) {
      const cents = schema({ n: zodOnly(z.number().transform((it) => it * 100).pipe(z.int())) });
      return { body: cents, data: cents, requests: [{ expected: "failed" }] };
    },
  },
  { name: "effects forgets its return", plant: () => fails(undefined) },
  { name: "a time is in seconds", plant: () => ({ ...fails(undefined), effects: (_state, _data, { now }) => [{ eraseAt: now / 1000 + 3600 }] }) },
  { name: "a reply lacks internal", plant: ({ type, value }) => fails({ claim: type, value: "x", done: { command: "Reply", body: value({ n: 1 }) } }, {}) },
  { name: "a timer misspells a field", plant: ({ value }) => fails({ timer: "later", at: 4e12, command: "Reply", body: value({ n: 1, extra: 1 }) }) },
  { name: "an effect misspells a field", plant: ({ type, value }) => fails({ send: type, id: "z", command: "Reply", body: value({ n: 1, extra: 1 }) }) },
  {
    name: "a reply misspells the field for the code",
    plant: ({ type, value }) => fails({ claim: type, value: "x", rejected: { command: "Reply", body: value({ n: 1 }), field: "reason" } }),
  },
  { name: "an inbox misspells a field", plant: ({ value }) => ({ made: value({ n: 1, extra: 1 }), requests: [{ route: "receive", expected: "failed" }] }) },
  { name: "a transaction misspells a field", plant: ({ value }) => ({ made: value({ n: 1, extra: 1 }), requests: [{ route: "transact", expected: "invalid" }] }) },
];

function inDialect(dialect: Dialect, top: Schemas): object {
  const whole = object({ top });
  return { bare: { top: top.zod }, zod: whole.zod, valibot: toStandardJsonSchema(whole.valibot), plain: whole.plain }[dialect];
}

/** Each type has an inbox and a transaction of its name, which send it `Set`. */
export function generate(seed: number): { module: any; planted: Planted[] } {
  const draw = new Draw(seed);
  const module: any = { api: 3, aggregates: {}, inboxes: {}, transactions: {}, claims: [] };
  const planted: Planted[] = [];
  for (const slip of SLIPS) {
    for (const dialect of slip.dialects ?? DIALECTS) {
      const [type, layers] = [`t${planted.length}`, draw.several(LAYERS, 3)];
      const schema = (fields: Record<string, Schemas>) => inDialect(dialect, layers.reduce((it, layer) => layer.schemas(it), object(fields)));
      const value = (innermost: object) => ({ top: layers.reduce<unknown>((it, layer) => layer.value(it), innermost) });
      const [usual, one] = [schema(N), value({ n: 1 })];
      const { body = usual, data = usual, state = usual, reply = { internal: true }, made = one, decide, effects, ...rest } = slip.plant({ type, schema, value });
      const requests = rest.requests.map((it): Request => ({ route: "send", id: "a", body: one, expected: it.body ?? one, ...it }));
      const idOf = (route: string) => requests.find((it) => it.route === route)?.id;
      module.aggregates[type] = {
        state,
        initial: value({ n: 0 }),
        justifications: { test: 1000 },
        erase: () => [],
        commands: {
          Set: { schema: body, decide: decide ?? ((_state: any, it: any) => [{ type: "Set", data: it }]) },
          Reply: { schema: usual, ...reply, decide: () => [] },
        },
        events: { Set: { schema: data, evolve: (_state: any, it: any) => it, ...(effects && { effects }) } },
      };
      const sent = (route: string) => [{ send: type, id: idOf(route), command: "Set", body: made }];
      module.claims.push(type);
      module.inboxes[type] = { id: () => "event", map: () => sent("receive") };
      module.transactions[type] = { schema: usual, participants: () => [{ type, id: idOf("transact") }], decide: () => sent("transact") };
      planted.push({ type, description: `${slip.name} (${[dialect, ...layers.map((it) => it.name)].join(", ")})`, requests });
    }
  }
  return { module, planted };
}
