// The customers and invoices of billing.sql, as aggregates and views.

const object = (properties) => ({ type: "object", properties, required: Object.keys(properties), additionalProperties: false });
const text = { type: "string" };
const line = object({ item: text, quantity: { type: "integer", minimum: 1 }, price_cents: { type: "integer" } });
const customer = object({ name: text, email: { type: ["string", "null"] } });
const invoice = object({ customer_id: text, lines: { type: "array", items: line } });

export default {
  api: 2,
  aggregates: {
    customer: {
      initial: { name: null, email: null },
      unique: { email: (state) => state.email },
      rejections: { "already-registered": object({}) },
      commands: {
        Register: {
          schema: customer,
          decide: (state, data) => (state.name === null ? [{ type: "Registered", data }] : { rejection: "already-registered" }),
        },
      },
      events: { Registered: { schema: customer, evolve: (_state, data) => data } },
    },
    invoice: {
      initial: { status: "new" },
      rejections: { "already-issued": object({}), "not-open": object({}) },
      commands: {
        Issue: {
          schema: invoice,
          decide: (state, data) => (state.status === "new" ? [{ type: "Issued", data }] : { rejection: "already-issued" }),
        },
        Pay: { decide: (state) => (state.status === "open" ? [{ type: "Paid" }] : { rejection: "not-open" }) },
      },
      events: {
        Issued: { schema: invoice, evolve: (_state, data) => ({ ...data, status: "open" }) },
        Paid: { evolve: (state) => ({ ...state, status: "paid" }) },
      },
    },
  },
  views: {
    customers: { from: "customer", key: "id", columns: { id: "text", name: "text", email: { type: "text", nullable: true } } },
    invoices: {
      scope: "aggregate",
      key: "id",
      columns: { id: "text", customer_id: "text", total_cents: "integer", issued_at: "time", paid_at: { type: "time", nullable: true } },
      links: { customer: { column: "customer_id", view: "customers" } },
      on: {
        invoice: {
          Issued({ customer_id, lines }, meta, rows) {
            const total_cents = lines.reduce((sum, { quantity, price_cents }) => sum + quantity * price_cents, 0);
            rows.put({ id: meta.id, customer_id, total_cents, issued_at: meta.time, paid_at: null });
          },
          Paid: (_data, meta, rows) => rows.put({ ...rows.get(meta.id), paid_at: meta.occurredAt ?? meta.time }),
        },
      },
    },
  },
};
