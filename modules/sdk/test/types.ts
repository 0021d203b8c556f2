// Compile-only tests of type inference and type errors.

import { toStandardJsonSchema } from "@valibot/to-json-schema";
import { defineAggregate, defineModule, type CommandOf, type EventOf, type Send, type StateOf } from "phalanx-sdk";
import { testkit } from "phalanx-sdk/testing";
import * as v from "valibot";
import { z } from "zod";
import { is } from "./is.js";
import { rust } from "./rust.contract.js";
import shop, { cart, stock } from "./shop.js";

const name = z.object({ name: z.string() });

defineAggregate({
  state: z.object({ status: z.enum(["new", "named"]), names: z.array(z.string()) }),
  initial: { status: "new", names: [] },
  rejections: { taken: z.object({ by: z.string() }), closed: z.object({}) },
  commands: {
    Name: {
      schema: z.object({ name: z.string(), times: z.int().default(1) }),
      decide: (state, body, context) => {
        is<"new" | "named">()(state.status, true);
        is<number>()(body.times, true);
        is<string | null>()(context.principal, true);
        // @ts-expect-error The state is frozen.
        state.names.push(body.name);
        return [{ type: "Named", data: { name: body.name } }, { type: "Reset" }];
      },
    },
    Refuse: { schema: z.object({ name: z.string(), code: z.string(), count: z.int().optional() }), decide: () => ({ rejection: "closed" }) },
    Valibot: {
      schema: toStandardJsonSchema(v.object({ count: v.number() })),
      decide: (_, body) => (is<number>()(body.count, true), []),
    },
    Mapped: { decide: (state) => state.names.map((it) => ({ type: "Named", data: { name: it } })) },
    Plain: { schema: { type: "object" }, decide: (_, body) => (is<any>()(body.anything, true), []) },
    // @ts-expect-error The event is not declared.
    UnknownEvent: { decide: () => [{ type: "Renamed" }] },
    // @ts-expect-error The event needs data.
    NoData: { decide: () => [{ type: "Named" }] },
    // @ts-expect-error The name is a string.
    WrongData: { decide: () => [{ type: "Named", data: { name: 1 } }] },
    // @ts-expect-error This event has no data.
    NeedlessData: { decide: () => [{ type: "Reset", data: { name: "ada" } }] },
    // @ts-expect-error Events come in an array.
    NoArray: { decide: () => ({ type: "Reset" }) },
    // @ts-expect-error The rejection is not declared.
    UnknownRejection: { decide: () => ({ rejection: "late" }) },
    // @ts-expect-error The rejection needs `by`.
    MissingField: { decide: () => ({ rejection: "taken" }) },
    // @ts-expect-error A module does no I/O.
    Async: { decide: async () => [] },
    // @ts-expect-error A body is an object.
    NoObject: { schema: z.string(), decide: () => [] },
    // @ts-expect-error It lacks `jsonSchema`.
    Unwrapped: { schema: v.object({}), decide: () => [] },
    // @ts-expect-error The key is misspelt.
    Misspelt: { intrenal: true, decide: () => [] },
  },
  events: {
    Named: {
      schema: name,
      evolve: (state, data) => (is<string>()(data.name, true), { status: "named", names: [...state.names, data.name] }),
      effects: (_, data) => [
        { timer: "again", at: 0, command: "Name", body: data },
        { claim: "names", value: data.name, rejected: { command: "Refuse", body: data, field: "code" } },
        { erase: "cart", id: "c-1", done: { command: "Plain" } },
        { eraseAt: null },
      ],
    },
    Reset: { evolve: (state) => state, effects: (state) => state.names.map((timer) => ({ timer, at: 0, command: "Plain" })) },
    // @ts-expect-error "old" is not a valid status.
    WrongState: { evolve: (state) => ({ ...state, status: "old" }) },
    // @ts-expect-error It returns no state.
    NoState: { evolve: () => {} },
    // @ts-expect-error It needs `evolve` or `replace`.
    NoEvolve: { schema: name },
    // @ts-expect-error The command is not declared.
    UnknownTimer: { evolve: (state) => state, effects: () => [{ timer: "t", at: 0, command: "Nope" }] },
    // @ts-expect-error The command needs a body.
    NoBody: { evolve: (state) => state, effects: () => [{ timer: "t", at: 0, command: "Name" }] },
    // @ts-expect-error A time is a number.
    DateTimer: { evolve: (state) => state, effects: () => [{ timer: "t", at: new Date(0), command: "Plain" }] },
    // @ts-expect-error The reply is not declared.
    UnknownReply: { evolve: (state) => state, effects: () => [{ send: "a", id: "1", command: "B", done: { command: "Nope" } }] },
    WrongField: {
      evolve: (state) => state,
      // @ts-expect-error The numeric `count` cannot hold a rejection code.
      effects: () => [{ claim: "a", value: "b", rejected: { command: "Refuse", body: { name: "", code: "" }, field: "count" } }],
    },
  },
});

// @ts-expect-error The initial state does not fit the schema.
defineAggregate({ state: name, initial: { name: null } });

// Names are inferred even without schemas.
export const lamp = defineAggregate({
  initial: { isOn: false },
  commands: {
    Toggle: { decide: (state) => (is<boolean>()(state.isOn, true), [{ type: "Toggled" }]) },
    // @ts-expect-error The event is not declared.
    Break: { decide: (_state) => [{ type: "Broken" }] },
  },
  events: { Toggled: { evolve: (state) => ({ isOn: !state.isOn }) } },
});

// Functions without parameters, and `map` callbacks, keep their literal types.
const mode = z.object({ mode: z.enum(["on", "off"]) });
const relay = defineAggregate({
  state: z.object({ mode: z.enum(["on", "off"]) }),
  initial: { mode: "off" },
  rejections: { stuck: mode },
  commands: {
    Start: { internal: false, decide: () => [{ type: "Set", data: { mode: "on" } }] },
    Set: { schema: mode, decide: () => ({ rejection: "stuck", mode: "on" }) },
  },
  events: {
    Set: { schema: mode, evolve: () => ({ mode: "on" }), effects: () => [{ timer: "t", at: 0, command: "Set", body: { mode: "off" } }] },
    Flickered: {
      evolve: (before) => before,
      effects: (_state) => ["a", "b"].map((timer) => ({ timer, at: 0, command: "Set", body: { mode: "off" } })),
    },
    Started: { replace: () => [{ type: "Set", data: { mode: "on" } }] },
  },
  erase: () => [{ erase: "relay", id: "next", done: { command: "Start" } }],
});
defineModule({
  api: 3,
  aggregates: { relay },
  publications: { modes: { events: { mode }, on: { relay: { Set: () => ({ type: "mode", data: { mode: "on" } }) } } } },
});

export const state: StateOf<typeof stock> = { left: 1 };
export const event: EventOf<typeof stock> = { type: "Changed", data: { by: 1 } };
export const command: CommandOf<typeof stock> = { command: "Take" };
// @ts-expect-error The count is a number.
export const send: Send<typeof stock> = { send: "stock", id: "a", command: "Take", body: { count: "1" } };

defineModule({
  api: 3,
  aggregates: { cart, lamp },
  claims: ["carts", "names"],
  imports: [rust],
  views: {
    good: {
      key: "id",
      columns: { id: "text", count: "integer", note: { type: "text", nullable: true } },
      on: {
        cart: {
          Added: (data, meta, rows) => {
            is<string>()(data.item, true);
            is<{ id: string; count: number; note: string | null } | null>()(rows.get(meta.id), true);
            // @ts-expect-error `count` is missing.
            rows.put({ id: meta.id });
            // @ts-expect-error `count` is not nullable.
            rows.put({ id: meta.id, count: null });
            // @ts-expect-error There is no such column.
            rows.put({ id: meta.id, count: 1, colour: "red" });
          },
        },
        account: { MoneyDeposited: (data) => is<number>()(data.amount_cents, true) },
      },
    },
    state: {
      from: "cart",
      key: "id",
      columns: { id: "text", count: "integer" },
      row: ({ items }) => (is<readonly string[]>()(items, true), { count: items.length }),
    },
    foreign: { from: "account", key: "id", columns: { id: "text" }, onDemand: true, store: "reports" },
    // @ts-expect-error The type is neither in the module nor imported.
    from: { from: "crat", key: "id", columns: { id: "text" } },
    // @ts-expect-error `count` is a number.
    row: { from: "cart", key: "id", columns: { id: "text", count: "integer" }, row: () => ({ count: "1" }) },
    // @ts-expect-error The key is not a column.
    key: { key: "name", columns: { id: "text" } },
    // @ts-expect-error The index names no column.
    index: { key: "id", columns: { id: "text" }, indexes: [["name"]] },
    // @ts-expect-error The event is not declared.
    event: { key: "id", columns: { id: "text" }, on: { cart: { Emptied: () => {} } } },
    // @ts-expect-error The type is neither in the module nor imported.
    type: { key: "id", columns: { id: "text" }, on: { crat: {} } },
  },
  publications: {
    good: {
      withState: true,
      previousSequence: true,
      events: { named: name },
      on: { cart: { Ordered: (_, _meta, after) => (is<readonly string[]>()(after.items, true), null) } },
    },
    // @ts-expect-error The public event is not declared.
    unknown: { events: { named: name }, on: { cart: { Ordered: () => ({ type: "other" }) } } },
    // @ts-expect-error It must return an event or null.
    forgotten: { events: { named: name }, on: { cart: { Ordered: () => {} } } },
    // @ts-expect-error There is no state without `withState`.
    stateless: { events: { named: name }, on: { cart: { Ordered: (_data, _meta, _state) => null } } },
  },
});

// @ts-expect-error There is no such type of column.
defineModule({ api: 3, views: { bad: { key: "id", columns: { id: "string" } } } });

const kit = testkit(shop);
// @ts-expect-error There is no such aggregate.
kit.aggregate("shelf");
// @ts-expect-error The command needs a body.
kit.aggregate("cart").when("Add");
// @ts-expect-error The data is of version 1, but does not say so.
kit.aggregate("cart").given({ type: "Added", data: { sku: "a" } });
// @ts-expect-error The rejection is not declared.
kit.aggregate("cart").when("Order").thenRejected("sold-out");
// @ts-expect-error `cents` is a number.
kit.view("deposits").thenRows({ id: "a", cents: "1" });
// @ts-expect-error The public event is not declared.
kit.publication("orders").thenPublished({ type: "cart.lost" });
