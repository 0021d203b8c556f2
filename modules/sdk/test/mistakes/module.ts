// Compile-only tests of what `defineModule` finds. `scripts/sdk check` looks for each comment in its error's text.

import { defineAggregate, defineModule, defineTransaction, type Aggregate, type Send } from "phalanx-sdk";
import { z } from "zod";
import { rust } from "../rust.contract.js";
import { stock } from "../shop.js";
import { warehouse } from "../warehouse.contract.js";
import { seat } from "./seat.js";

const id = "a";
const schema = { reason: z.string(), note: z.string().optional() };
const commands = { Confirm: { internal: true, decide: () => [] }, Cancel: { schema, internal: false, decide: () => [] } };
const evolve = () => ({});

const Book = defineTransaction({ seat }, {
  schema: { seat: z.string() },
  participants: (body) => [{ type: "seat", id: body.seat }],
  decide: (_states, body) => [{ send: "seat", id: body.seat, command: "Hold", body: { by: "a" } }],
});
const order = defineAggregate({
  commands,
  events: {
    Placed: {
      schema,
      evolve,
      effects: (_state, data, { now }) => [
        { send: "seat", id, command: "Hold", body: { by: id }, done: { command: "Confirm" }, rejected: { command: "Cancel", field: "reason" } },
        { send: "seat", id, command: "Hold", body: { by: id, side: "left", place: [1, 2], guests: [{ name: id }], extra: { any: [1] } } },
        { send: "seat", id, command: "Pay", body: data.note ? { by: "card", number: data.note } : { by: "cash" } },
        { send: "seat", id, command: "Import", body: data },
        { timer: "late", at: now, command: "Cancel", body: data },
        { timer: "book", at: now, transaction: "Book", body: { seat: id } },
        { call: "charge", body: { cents: 1 } },
        { call: "ping" },
        { erase: "seat", id },
        // These are outside the module.
        { send: "account", id, command: "Deposit", body: { amount_cents: 1 } },
        { send: "stock", id, command: "Take" } satisfies Send<typeof stock>,
        { transaction: "Elsewhere" as string },
      ],
    },
  },
});
const call = { endpoint: "payments", request: () => ({}), response: () => ({ output: null }) };
const aggregates = { seat, order };
const rest = { imports: [rust], transactions: { Book }, calls: { charge: { ...call, schema: { cents: z.int() } }, ping: call } };
defineModule({ api: 3, aggregates, ...rest });

const erased: Aggregate<{ state: unknown; commands: object; events: object; rejections: object }> = order;
defineModule({ api: 3, aggregates: { seat, order: erased } });
defineModule({ api: 3, aggregates: { seat, order: order as any } });

/** Stands for an aggregate whose one event has this effect. */
declare function sending<const Effect>(effect: Effect): {
  seat: typeof seat;
  order: typeof order extends Aggregate<infer T> ? Aggregate<T, { events: { Placed: { effects: () => Effect[] } } }> : never;
};

const misspelt = defineAggregate({ commands, events: { Placed: { evolve, effects: (_state) => [{ send: "seat", id, command: "Hodl" }] } } });
// @ts-expect-error order.Placed.effects: seat has no command 'Hodl'
defineModule({ api: 3, aggregates: { seat, order: misspelt } });
// @ts-expect-error Type '2' is not assignable to type '3'
defineModule({ api: 2, aggregates, ...rest });
const erasing = defineAggregate({ erase: () => [{ erase: "saet", id }] });
// @ts-expect-error erasing.erase: the module has no type 'saet'
defineModule({ api: 3, aggregates: { erasing } });

// @ts-expect-error the module has no type 'saet'; if another module exports it, add its aggregates.saet.commands.Hold to imports
defineModule({ api: 3, aggregates: sending({ send: "saet", id, command: "Hold" }) });
// @ts-expect-error the command seat.Hold needs the field 'by'
defineModule({ api: 3, aggregates: sending({ send: "seat", id, command: "Hold" }) });
// @ts-expect-error the command seat.Hold needs a string in 'by'
defineModule({ api: 3, aggregates: sending({ send: "seat", id, command: "Hold", body: { by: 1 } }) });
// @ts-expect-error the command seat.Hold needs another value in 'side'
defineModule({ api: 3, aggregates: sending({ send: "seat", id, command: "Hold", body: { by: id, side: "top" } }) });
// @ts-expect-error the command seat.Hold has no field 'ntoe'
defineModule({ api: 3, aggregates: sending({ send: "seat", id, command: "Hold", body: { by: id, ntoe: "" } }) });
// @ts-expect-error the command seat.Hold has no field 'guests.deit'
defineModule({ api: 3, aggregates: sending({ send: "seat", id, command: "Hold", body: { by: id, guests: [{ name: id, deit: "" }] } }) });
// @ts-expect-error the command seat.Pay needs other fields
defineModule({ api: 3, aggregates: sending({ send: "seat", id, command: "Pay", body: { by: "card" } }) });
// @ts-expect-error order has no command 'Cancle'
defineModule({ api: 3, aggregates: sending({ timer: "late", at: 0, command: "Cancle" }) });
// @ts-expect-error the command order.Cancel has no field 'ntoe'
defineModule({ api: 3, aggregates: sending({ claim: "a", value: "b", rejected: { command: "Cancel", field: "reason", body: { ntoe: "" } } }) });
// @ts-expect-error the key 'rejcted' is unknown
defineModule({ api: 3, aggregates: sending({ claim: "a", value: "b", rejcted: { command: "Confirm" } }) });
// @ts-expect-error the module has no transaction 'Boko'; if another module exports it, add its transactions.Boko to imports
defineModule({ api: 3, aggregates: sending({ transaction: "Boko" }), ...rest });
// @ts-expect-error the transaction Book needs the field 'seat'
defineModule({ api: 3, aggregates: sending({ timer: "book", at: 0, transaction: "Book" }), ...rest });
// @ts-expect-error the module has no call 'chrage'
defineModule({ api: 3, aggregates: sending({ call: "chrage" }), ...rest });
// @ts-expect-error the call charge needs a number in 'cents'
defineModule({ api: 3, aggregates: sending({ call: "charge", body: { cents: "1" } }), ...rest });

// Timers.
const timed = defineAggregate({
  commands,
  events: {
    Set: { evolve, effects: (_state, _data, { now }) => [{ timer: "deadline", at: now, command: "Confirm" }, { claim: "a", value: "b" }] },
    Met: { evolve, effects: () => [{ cancel: "deadline" }, { cancel: "former" as string }] },
  },
});
const named = defineAggregate({
  commands,
  events: {
    Set: { schema, evolve, effects: (_state, data, { now }) => [{ timer: data.reason, at: now, command: "Confirm" }] },
    Met: { evolve, effects: () => [{ cancel: "any" }] },
  },
});
const untyped = defineAggregate({ events: { Set: { evolve, effects: (): any => [] }, Met: { evolve, effects: () => [{ cancel: "any" }] } } });
defineModule({ api: 3, aggregates: { timed, named, untyped }, claims: ["a"] });
const missed = defineAggregate({
  commands,
  events: {
    Set: { evolve, effects: (_state, _data, { now }) => [{ timer: "deadline", at: now, command: "Confirm" }] },
    Met: { evolve, effects: () => [{ cancel: "dealine" }] },
  },
});
// @ts-expect-error missed.Met.effects: no event sets the timer 'dealine'
defineModule({ api: 3, aggregates: { missed } });

// Replies.
const exposed = defineAggregate({
  commands: { Confirm: { decide: () => [] } },
  events: { Placed: { evolve, effects: () => [{ claim: "a", value: "b", done: { command: "Confirm" } }] } },
});
// @ts-expect-error exposed.Placed.effects: the reply 'Confirm' needs internal: true
defineModule({ api: 3, aggregates: { exposed } });
// @ts-expect-error is not assignable to type
defineAggregate({ commands, events: { Placed: { schema, evolve, effects: (_state) => [{ send: "seat", id, command: "Hold", done: { command: "Cancel", body: { reason: "" }, field: "note" } }] } } });
// @ts-expect-error is not assignable to type
defineAggregate({ commands, events: { Placed: { schema, evolve, effects: (_state) => void [{ cancel: "late" }] } } });

// Transactions and inboxes.
const Noted = defineTransaction({ seat }, {
  participants: () => [{ type: "seat", id }],
  decide: (_states) => [{ send: "seat", id, command: "Hold", body: { by: id, ntoe: "" } }],
});
// @ts-expect-error transactions.Noted.decide: the command seat.Hold has no field 'ntoe'
defineModule({ api: 3, aggregates, ...rest, transactions: { Book, Noted } });
defineModule({ api: 3, aggregates, ...rest, inboxes: { shop: { map: (body) => [{ transaction: "Book", body: { seat: body.seat }, retryable: ["full"] }] } } });
// @ts-expect-error inboxes.shop.map: the transaction Book has no field 'saet'
defineModule({ api: 3, aggregates, ...rest, inboxes: { shop: { map: (body) => [{ transaction: "Book", body: { saet: body.seat }, retryable: [] }] } } });
// @ts-expect-error inboxes.shop.map: the transaction Book needs retryable
defineModule({ api: 3, aggregates, ...rest, inboxes: { shop: { map: (body) => [{ transaction: "Book", body: { seat: body.seat } }] } } });
const door = defineAggregate({ rejections: ["locked"], commands: { Open: { decide: () => ({ rejection: "locked" }) } }, events: {} });
const bell = defineAggregate({ commands: { Ring: { decide: () => [] } }, events: {} });
defineModule({ api: 3, aggregates: { door, bell }, inboxes: { hall: { map: () => [{ send: "door", id, command: "Open", retryable: [] }, { send: "bell", id, command: "Ring" }] } } });
// @ts-expect-error inboxes.hall.map: the command door.Open needs retryable
defineModule({ api: 3, aggregates: { door, bell }, inboxes: { hall: { map: () => [{ send: "door", id, command: "Open", retryable: [] }, { send: "door", id, command: "Open" }] } } });

// Events and states.
const state = { isDone: z.boolean().default(false) };
const lossy = defineAggregate({
  commands: { Do: { decide: () => [{ type: "Done", data: { reason: "", ntoe: "" } }] } },
  events: { Done: { schema, evolve } },
});
// @ts-expect-error lossy.Do.decide: the event Done has no field 'ntoe'
defineModule({ api: 3, aggregates: { lossy } });
const stray = defineAggregate({ state, events: { Done: { schema, evolve: (before) => ({ ...before, isDoen: true }) } } });
// @ts-expect-error stray.Done.evolve: the state has no field 'isDoen'
defineModule({ api: 3, aggregates: { stray } });

const lines = z.array(z.object({ cents: z.int(), name: z.string() }));
const summing = defineAggregate({
  state: { total: z.int().default(0), names: z.string().default(""), size: z.literal([0, 1, 2]).default(0), status: z.enum(["new", "open"]).default("new") },
  commands: {
    Sum: { schema: { lines }, decide: (_state, body) => [{ type: "Summed", data: { total: body.lines.reduce((sum, line) => sum + line.cents, 0) } }] },
    Size: { decide: () => [{ type: "Sized", data: { size: 1 } }] },
  },
  events: {
    Filled: {
      schema: { lines },
      evolve: (before, data) => ({
        ...before,
        total: data.lines.reduce((sum, line) => sum + line.cents, 0),
        names: data.lines.reduce((all, line) => all + line.name, ""),
      }),
    },
    Summed: { schema: { total: z.int() }, evolve: (before, data) => ({ ...before, ...data }) },
    Sized: { schema: { size: z.literal([1, 2]) }, evolve: (before) => ({ ...before, size: 2, status: "open" }) },
    Reset: { evolve: () => ({ total: 0, names: "", size: 1, status: "open" }) },
  },
});
const ranking = defineAggregate({
  state: { all: z.array(z.object({ rank: z.literal([1, 2]), side: z.enum(["left", "right"]) })).default([]) },
  events: { Moved: { schema, evolve: (before) => ({ all: before.all.map((it) => ({ ...it, rank: 1 as const, side: "left" })) }) } },
});
defineModule({ api: 3, aggregates: { summing, ranking } });

// Without any schema, `defineAggregate` checks no function that takes a body or data.
const bare = defineAggregate({ state, commands: { Do: { decide: (_state, _body) => [{ type: "Dnoe" }] } } });
// @ts-expect-error bare.Do.decide: the event 'Dnoe' is not declared
defineModule({ api: 3, aggregates: { bare } });
const refusing = defineAggregate({ rejections: ["late"], commands: { Do: { decide: (_state, _body) => ({ rejection: "ltae" }) } } });
// @ts-expect-error refusing.Do.decide: the rejection 'ltae' is not declared
defineModule({ api: 3, aggregates: { refusing } });
const retyped = defineAggregate({ state, events: { Done: { evolve: (_state, _data) => ({ isDone: "yes" }) } } });
// @ts-expect-error retyped.Done.evolve: the state needs a boolean in 'isDone'
defineModule({ api: 3, aggregates: { retyped } });

// Columns.
const seats = { aggregates: { seat, order: defineAggregate({ commands }) } };
defineModule({ api: 3, ...seats, views: { a: { from: "seat", columns: { holder: "text" }, indexes: [["holder"]] }, b: { from: "seat", key: "code", columns: ["holder"] } } });
defineModule({ api: 3, ...seats, views: { a: { from: "seat", key: "code", columns: { code: "text" } }, b: { from: "account", columns: ["is_open"] } }, imports: [rust] });
defineModule({ api: 3, ...seats, views: { a: { from: "seat", columns: { size: "integer" }, row: ({ holder }) => ({ size: holder.length }) } } });
// @ts-expect-error views.a.columns: the state of seat has no field 'hodler'
defineModule({ api: 3, ...seats, views: { a: { from: "seat", columns: { hodler: "text" } } } });
// @ts-expect-error Did you mean '"holder"'?
defineModule({ api: 3, ...seats, views: { a: { from: "seat", columns: ["hodler"] } } });
// @ts-expect-error Did you mean '"holder"'?
defineModule({ api: 3, ...seats, views: { a: { from: "seat", indexes: [["hodler"]] } } });
// @ts-expect-error Type '"di"' is not assignable to type '"id"'
defineModule({ api: 3, ...seats, views: { a: { key: "di", columns: { id: "text" }, on: { seat: {} } } } });
// @ts-expect-error Type '"saet"' is not assignable to type
defineModule({ api: 3, ...seats, views: { a: { from: "saet" } } });

// Publications.
const events = { held: schema };
defineModule({ api: 3, ...seats, publications: { a: { events, on: { seat: { Held: ({ by }) => (by ? { type: "held", data: { reason: by } } : null) } } } } });
// @ts-expect-error publications.a.on.seat.Held: the event held has no field 'ntoe'
defineModule({ api: 3, ...seats, publications: { a: { events, on: { seat: { Held: ({ by }) => ({ type: "held", data: { reason: by, ntoe: by } }) } } } } });

// Exports and imports.
const { product } = warehouse.aggregates;
const imports = [product.events.Restocked];
const reserving = sending({ send: "product", id, command: "Reserve", body: { count: 1 } });
defineModule({ api: 3, aggregates: reserving, imports: [warehouse] });
// @ts-expect-error the command product.Reserve is not imported; if another module exports it, add its aggregates.product.commands.Reserve to imports
defineModule({ api: 3, aggregates: reserving, imports });
// @ts-expect-error the command product.Reserve needs a number in 'count'
defineModule({ api: 3, aggregates: sending({ send: "product", id, command: "Reserve", body: { count: "1" } }), imports: [product] });
// @ts-expect-error add its aggregates.product.erase to imports
defineModule({ api: 3, aggregates: sending({ erase: "product", id }), imports });
// @ts-expect-error the call quote has no field 'cuont'
defineModule({ api: 3, aggregates: sending({ call: "quote", body: { cuont: 1 } }), imports: [warehouse.calls] });
defineModule({ api: 3, aggregates: sending({ claim: "sku:eu", value: id }), imports: [warehouse.claims.sku] });
// @ts-expect-error the claim 'sku' is not declared; add it to claims, or import it
defineModule({ api: 3, aggregates: sending({ claim: "sku", value: id }), claims: ["emails"] });
// @ts-expect-error views.a: the state of product is not imported
defineModule({ api: 3, imports, views: { a: { from: "product", columns: { stock: "integer" } } } });
// @ts-expect-error views.a: the module has no view 'deliveries'
defineModule({ api: 3, ...seats, views: { a: { from: "seat", links: { to: { column: "holder", view: "deliveries" } } } } });
const Count = defineTransaction({ product }, { participants: () => [{ type: "product", id }], decide: () => [] });
// @ts-expect-error transactions.Count.participants: the module has no type 'product'
defineModule({ api: 3, transactions: { Count } });
// @ts-expect-error "Hlod"
defineModule({ api: 3, ...seats, exports: { aggregates: { seat: { commands: ["Hlod"] } } } });
