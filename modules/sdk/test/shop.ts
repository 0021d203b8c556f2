// A module that uses every part of the SDK. The tests of the types and of the test kit share it.

import { defineAggregate, defineModule, type Send } from "phalanx-sdk";
import { z } from "zod";
import { rust } from "./rust.contract.js";

export const stock = defineAggregate({
  initial: { left: 0 },
  rejections: { "sold-out": z.object({ left: z.int() }) },
  commands: {
    Take: {
      schema: z.object({ count: z.int().positive().default(1) }),
      decide: (state, { count }) =>
        count > state.left ? { rejection: "sold-out", left: state.left } : [{ type: "Changed", data: { by: -count } }],
    },
  },
  events: {
    Changed: { schema: z.object({ by: z.int() }), evolve: (state, { by }) => ({ left: state.left + by }) },
  },
});

export const cart = defineAggregate({
  state: z.object({ status: z.enum(["open", "ordered"]), items: z.array(z.string()) }),
  initial: { status: "open", items: [] },
  rejections: { closed: z.object({}) },
  commands: {
    Add: {
      schema: z.object({ item: z.string().min(1) }),
      decide: (state, body) => (state.status === "open" ? [{ type: "Added", data: body }] : { rejection: "closed", detail: "it is ordered" }),
    },
    Drop: {
      internal: true,
      schema: z.object({ item: z.string(), reason: z.string() }),
      decide: (_, { item }) => [{ type: "Dropped", data: { item } }],
    },
    Order: { decide: () => [{ type: "Ordered" }] },
    Clear: { decide: (state) => state.items.map((item) => ({ type: "Dropped", data: { item } })) },
  },
  events: {
    Added: {
      version: 2,
      upcast: { 1: (old: { sku: string }) => ({ item: old.sku }) },
      schema: z.object({ item: z.string() }),
      evolve: (state, { item }) => ({ ...state, items: [...state.items, item] }),
      effects: (_, { item }, { now }) => [
        { timer: "order", at: now + 1000, command: "Order" },
        {
          send: "stock",
          id: item,
          command: "Take",
          body: { count: 1 },
          rejected: { command: "Drop", body: { item }, field: "reason" },
        } satisfies Send<typeof stock>,
      ],
    },
    Dropped: {
      schema: z.object({ item: z.string() }),
      evolve: (state, { item }) => ({ ...state, items: state.items.filter((it) => it !== item) }),
    },
    Ordered: { evolve: (state) => ({ ...state, status: "ordered" }), effects: () => [{ cancel: "order" }] },
    Filled: {
      schema: z.object({ items: z.array(z.string()) }),
      replace: ({ items }) => items.map((item) => ({ type: "Added", data: { item } })),
    },
  },
  erase: (state, { id }) => (state.status === "ordered" ? { rejection: "ordered" } : [{ release: "carts", value: id }]),
});

export default defineModule({
  api: 3,
  aggregates: { stock, cart },
  claims: ["carts"],
  imports: [rust.aggregates.account.events.MoneyDeposited],
  views: {
    stocks: { from: "stock", key: "id", columns: { id: "text", left: "integer" } },
    open_carts: {
      from: "cart",
      key: "id",
      columns: { id: "text", items: "integer", events: "integer" },
      row: (state, meta) => (state.status === "open" ? { items: state.items.length, events: meta.sequence } : null),
    },
    lines: {
      scope: "aggregate",
      key: "id",
      columns: { id: "text", item: "text" },
      on: { cart: { Added: ({ item }, meta, rows) => rows.put({ id: `${meta.id}/${meta.sequence}`, item }) } },
    },
    carts: {
      key: "id",
      columns: { id: "text", items: "list", events: "integer", ordered_at: { type: "time", nullable: true } },
      indexes: [["ordered_at"]],
      on: {
        cart: {
          Added: ({ item }, meta, rows) => {
            rows.put({ id: meta.id, items: [...(rows.get(meta.id)?.items ?? []), item], events: meta.sequence });
          },
          Ordered: (_, meta, rows) => {
            const row = rows.get(meta.id);
            if (row) rows.put({ ...row, events: meta.sequence, ordered_at: meta.time });
          },
        },
      },
      onErased: { cart: (meta, rows) => rows.delete(meta.id) },
    },
    deposits: {
      key: "id",
      columns: { id: "text", cents: "integer" },
      on: { account: { MoneyDeposited: (data, { id }, rows) => rows.put({ id, cents: (rows.get(id)?.cents ?? 0) + data.amount_cents }) } },
    },
  },
  publications: {
    orders: {
      withState: true,
      events: { "cart.ordered": z.object({ items: z.array(z.string()) }), "cart.erased": z.object({ id: z.string() }) },
      on: { cart: { Ordered: (_, _meta, { items }) => (items.length > 0 ? { type: "cart.ordered", data: { items } } : null) } },
      onErased: { cart: ({ id }) => ({ type: "cart.erased", data: { id } }) },
    },
  },
});
