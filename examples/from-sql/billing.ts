// The customers and invoices of billing.sql, as aggregates and views.

import { defineAggregate, defineModule } from "phalanx-sdk";
import { z } from "zod";

const contact = { name: z.string(), email: z.string().nullable() };
const line = z.object({ item: z.string(), quantity: z.int().min(1), price_cents: z.int() });
const order = { customer_id: z.string(), lines: z.array(line) };

const customer = defineAggregate({
  state: { name: z.string().default(""), email: z.string().nullable().default(null) },
  unique: { email: (state) => state.email },
  rejections: ["already-registered"],
  commands: {
    Register: {
      schema: contact,
      decide: (_state, data, { sequence }) => (sequence === 0 ? [{ type: "Registered", data }] : { rejection: "already-registered" }),
    },
  },
  events: { Registered: { schema: contact, evolve: (_state, data) => data } },
});

const invoice = defineAggregate({
  state: { status: z.enum(["new", "open", "paid"]).default("new") },
  rejections: ["already-issued", "not-open"],
  commands: {
    Issue: {
      schema: order,
      decide: (state, data) => (state.status === "new" ? [{ type: "Issued", data }] : { rejection: "already-issued" }),
    },
    Pay: { decide: (state) => (state.status === "open" ? [{ type: "Paid" }] : { rejection: "not-open" }) },
  },
  events: {
    Issued: { schema: order, evolve: () => ({ status: "open" }) },
    Paid: { evolve: () => ({ status: "paid" }) },
  },
});

export default defineModule({
  api: 3,
  aggregates: { customer, invoice },
  views: {
    customers: { from: "customer" },
    invoices: {
      scope: "aggregate",
      key: "id",
      columns: { id: "text", customer_id: "text", total_cents: "integer", issued_at: "time", paid_at: { type: "time", nullable: true } },
      links: { customer: { column: "customer_id", view: "customers" } },
      on: {
        invoice: {
          Issued({ customer_id, lines }, meta, rows) {
            const total_cents = lines.reduce((sum, { quantity, price_cents }) => sum + quantity * price_cents, 0);
            rows.put({ id: meta.id, customer_id, total_cents, issued_at: meta.time });
          },
          Paid(_data, meta, rows) {
            const row = rows.get(meta.id);
            if (!row) throw new Error("the invoice was never issued");
            rows.put({ ...row, paid_at: meta.occurredAt ?? meta.time });
          },
        },
      },
    },
  },
});
