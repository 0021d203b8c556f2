// Compile-only type tests for calls, cron timers, inboxes, transactions, tables and `world`.

import { defineAggregate, defineCall, defineModule, defineTransaction, type BodyOf, type Call, type CloudEvent, type DataOf } from "phalanx-sdk";
import { testkit, world } from "phalanx-sdk/testing";
import { z } from "zod";
import club from "./club.js";
import { is } from "./is.js";
import { rust } from "./rust.contract.js";
import { cart, stock } from "./shop.js";
import type { warehouse } from "./warehouse.contract.js";

const price = z.object({ cents: z.int(), currency: z.string().default("eur") });
const charge = defineCall({ endpoint: "payments", schema: price, request: (form) => ({ form }), response: () => ({ output: null }) });
// @ts-expect-error `cents` is a number.
export const wrongInput: Call<typeof charge> = { call: "charge", body: { cents: "1" } };

defineAggregate({
  commands: { Close: { decide: () => [] }, Confirm: { schema: z.object({ receipt: z.int(), month: z.string() }), decide: () => [] } },
  events: {
    Good: {
      evolve: (state) => state,
      effects: () => [
        { timer: "nightly", cron: "0 3 * * *", zone: "Europe/Berlin", command: "Close" },
        { call: "ping", done: { command: "Close" }, rejected: { command: "Confirm", body: { receipt: 0 }, field: "month" } },
        { call: "charge", body: { cents: 1 }, done: { command: "Confirm", body: { month: "" }, field: "receipt" } } satisfies Call<typeof charge>,
      ],
    },
    // @ts-expect-error A timer has `at` or `cron`.
    Both: { evolve: (state) => state, effects: () => [{ timer: "t", at: 0, cron: "* * * * *", command: "Close" }] },
    // @ts-expect-error `month` is missing.
    Partial: { evolve: (state) => state, effects: () => [{ call: "ping", done: { command: "Confirm", field: "receipt" } }] },
  },
});

const Buy = defineTransaction({ cart, stock, account: rust.aggregates.account }, {
  schema: z.object({ cart: z.string(), items: z.array(z.string()) }),
  rejections: { short: z.object({ left: z.int() }) },
  participants: (body) => [{ type: "cart", id: body.cart }, { type: "account", id: "a" }, ...body.items.map((id) => ({ type: "stock" as const, id }))],
  decide: ([basket, account, ...stocks], body, { sequences }) => {
    is<"open" | "ordered">()(basket.status, true);
    is<boolean>()(account.is_open, true);
    is<number[]>()(stocks.map((it) => it.left), true);
    if (sequences[0] === 0) return { rejection: "short", left: 0 };
    if (account.is_open) return [{ send: "account", id: "a", command: "Deposit", body: { amount_cents: 1 } }, { send: "cart", id: body.cart, command: "Order" }];
    return body.items.map((id) => ({ send: "stock", id, command: "Take", body: { count: 1 } }));
  },
});
const participants = () => [{ type: "cart", id: "c" }] as const;
defineTransaction({ cart }, { participants, rejections: { late: z.object({}) }, decide: () => ({ rejection: "late" }) });
defineTransaction({ cart }, { participants: () => [{ type: "cart", id: "c" }], decide: () => [{ send: "cart", id: "c", command: "Order" }] });
// @ts-expect-error There is no such type.
defineTransaction({ cart }, { participants: () => [{ type: "crat", id: "c" }], decide: () => [] });
// @ts-expect-error There is one participant.
defineTransaction({ cart }, { participants, decide: ([_first, _second]) => [] });
// @ts-expect-error The command needs a body.
defineTransaction({ cart }, { participants, decide: () => [{ send: "cart", id: "c", command: "Add" }] });
// @ts-expect-error The rejection is not declared.
defineTransaction({ cart }, { participants, decide: () => ({ rejection: "late" }) });

const product = defineModule({
  api: 3,
  aggregates: { cart, stock },
  transactions: { Buy },
  claims: ["carts"],
  imports: [rust],
  calls: {
    charge,
    refund: {
      endpoint: "payments",
      schema: price,
      request: (input, { key }) => (is<string>()(input.currency, true), { method: "PUT", path: `/refunds/${key}`, json: input }),
      response: ({ status, json }, input) => (status === 402 ? { rejection: "declined" } : json ? { output: input.cents } : { retry: "no JSON" }),
    },
    ping: { endpoint: "payments", request: () => ({ method: "GET" }), response: ({ text }) => ({ output: text }) },
  },
  inboxes: {
    plain: {
      id: (_, headers) => headers["x-delivery"],
      map: (body) => (body.item ? [{ send: "cart", id: body.cart, command: "Add", body: { item: body.item }, retryable: ["closed"] }] : []),
    },
    cloud: { map: (event: CloudEvent<{ ids: string[] }>) => event.data.ids.map((id) => ({ send: "cart", id, command: "Order", retryable: [] })) },
  },
  views: {
    stocks: { from: "stock", key: "id", columns: { id: "text" } },
    wanted: {
      key: "item",
      columns: { item: "text" },
      links: { stock: { column: "item", view: "stocks" } },
      tables: { seen: { key: "id", columns: { id: "text", at: { type: "time", nullable: true } } } },
      keepsErased: true,
      on: {
        cart: {
          Added: (_, meta, rows) => {
            is<{ id: string; at: number | null } | null>()(rows.table("seen").get(meta.id), true);
            // @ts-expect-error That is a column of the view.
            rows.table("seen").put({ item: "a" });
            // @ts-expect-error There is no such table.
            rows.table("other");
          },
        },
      },
    },
  },
});
is<number | null | undefined>()(testkit(product).view("wanted").table("seen")[0]?.at, true);

// Inference also works when no call has a schema.
defineModule({ api: 3, calls: { ping: { endpoint: "a", request: (_, { key }) => ({ path: key }), response: ({ text }) => ({ output: text }) } } });

defineModule({
  api: 3,
  aggregates: { cart },
  calls: {
    // @ts-expect-error A request has one body.
    bodies: { endpoint: "a", schema: price, request: () => ({ json: {}, form: {} }), response: () => ({ output: null }) },
    // @ts-expect-error `response` must return an outcome.
    forgotten: { endpoint: "a", schema: price, request: () => ({}), response: () => ({}) },
  },
  // @ts-expect-error The command is not declared.
  inboxes: { wrong: { map: (body) => [{ send: "cart", id: body.id, command: "Take" }] } },
  views: {
    // @ts-expect-error The link names no column.
    link: { key: "id", columns: { id: "text" }, links: { a: { column: "name", view: "b" } } },
    // @ts-expect-error The key is not a column of the table.
    table: { key: "id", columns: { id: "text" }, tables: { a: { key: "id", columns: { name: "text" } } } },
  },
});
// @ts-expect-error There is no such type of column.
defineModule({ api: 3, views: { bad: { key: "id", columns: { id: "text" }, tables: { a: { key: "id", columns: { id: "string" } } } } } });
// @ts-expect-error The key is misspelt.
defineModule({ api: 3, views: { bad: { key: "id", columns: { id: "text" }, keepErased: true } } });
// @ts-expect-error There is no such version.
defineModule({ api: 4 });

const memory = world(product, club);
is<number>()(memory.state("stock", "a").left, true);
is<string>()(memory.state("member", "a").email, true);
is<number | undefined>()(memory.view("members").rows[0]?.paid, true);
is<"Changed" | undefined>()(memory.send("stock", "a", "Take").events[0]?.type, true);
memory.transact("Buy", { cart: "c", items: [] }).thenRejected("short", { left: 0 }).thenRejected("sold-out");
// @ts-expect-error The command needs a body.
memory.send("cart", "c", "Add");
// @ts-expect-error That is a command of another type.
memory.send("cart", "c", "Take");
// @ts-expect-error That is a rejection of another type.
memory.send("cart", "c", "Order").thenRejected("sold-out");
// @ts-expect-error `items` is missing.
memory.transact("Buy", { cart: "c" });
// @ts-expect-error There is no such inbox.
memory.receive("other", {});

// A contract's schemas give the types. One that announces a change has two forms.
is<{ count: number; note?: string }>()({ count: 1 } as BodyOf<typeof warehouse.aggregates.product.commands.Reserve>, true);
export const forms = [
  { schema: { type: "object", properties: { a: { enum: ["x", "y"] }, old: { type: ["string", "null"] } } } },
  { schema: { type: "object", properties: { a: { $ref: "#/$defs/a" } }, required: ["a"], $defs: { a: { const: "x" } } } },
] as const;
is<{ a: "x" }>()({ a: "x" } as BodyOf<{ forms: typeof forms }>, true);
is<{ a?: "x" | "y"; old?: string | null } | { a: "x" }>()({} as DataOf<{ forms: typeof forms }>, true);
