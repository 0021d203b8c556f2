// Wallets, a saga that moves money between them, and a view of the balances.

import { defineAggregate, defineModule, type Send } from "phalanx-sdk";
import { z } from "zod";

const cents = z.int().positive();
const order = z.object({ from: z.string(), to: z.string(), cents });

const wallet = defineAggregate({
  initial: { balance: 0 },
  rejections: { "too-poor": z.object({}) },
  commands: {
    Credit: { schema: z.object({ cents }), decide: (_state, body) => [{ type: "Changed", data: { cents: body.cents } }] },
    Debit: {
      internal: true,
      schema: z.object({ cents }),
      decide: (state, body) => (body.cents > state.balance ? { rejection: "too-poor" } : [{ type: "Changed", data: { cents: -body.cents } }]),
    },
  },
  events: {
    Changed: { schema: z.object({ cents: z.int() }), evolve: (state, data) => ({ balance: state.balance + data.cents }) },
  },
});

const payment = defineAggregate({
  state: z.object({ status: z.enum(["new", "started", "debited", "completed", "failed"]), to: z.string(), cents: z.int() }),
  initial: { status: "new", to: "", cents: 0 },
  rejections: { "already-started": z.object({}) },
  commands: {
    Start: {
      schema: order,
      decide: (state, body) => (state.status === "new" ? [{ type: "Started", data: body }] : { rejection: "already-started" }),
    },
    NoteDebit: { internal: true, decide: () => [{ type: "Debited" }] },
    Complete: { internal: true, decide: () => [{ type: "Completed" }] },
    Fail: { internal: true, decide: () => [{ type: "Failed" }] },
  },
  events: {
    Started: {
      schema: order,
      evolve: (_state, started) => ({ status: "started", to: started.to, cents: started.cents }),
      effects: (state, started) => [
        {
          send: "wallet",
          id: started.from,
          command: "Debit",
          body: { cents: state.cents },
          done: { command: "NoteDebit" },
          rejected: { command: "Fail" },
        } satisfies Send<typeof wallet>,
      ],
    },
    Debited: {
      evolve: (state) => ({ ...state, status: "debited" }),
      effects: (state) => [{ send: "wallet", id: state.to, command: "Credit", body: { cents: state.cents }, done: { command: "Complete" } }],
    },
    Completed: { evolve: (state) => ({ ...state, status: "completed" }) },
    Failed: { evolve: (state) => ({ ...state, status: "failed" }) },
  },
});

export default defineModule({
  api: 3,
  aggregates: { wallet, payment },
  views: {
    // A running sum, which reveals any duplicated or missed event.
    ledger: {
      key: "id",
      columns: { id: "text", cents: "integer" },
      on: {
        wallet: { Changed: (data, { id }, rows) => rows.put({ id, cents: (rows.get(id)?.cents ?? 0) + data.cents }) },
        payment: {
          Started: (started, { id }, rows) => rows.put({ id, cents: (rows.get(id)?.cents ?? 0) + started.cents }),
        },
      },
    },
  },
});
