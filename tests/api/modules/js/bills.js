// People and their bills, with views whose rows are shared. Handlers fail at the amount 13.

const text = { type: "string" };
const object = (properties) => ({ type: "object", properties, required: Object.keys(properties), additionalProperties: false });
const name = object({ name: text });
const charge = object({ person: text, amount: { type: "integer" } });

function checked(amount) {
  if (amount === 13) throw new Error("an unlucky amount");
  return amount;
}

const summing = (keyOf) => ({
  key: "id",
  columns: { id: "text", total: "integer" },
  indexes: [["total"]],
  keepsErased: true,
  on: {
    bill: {
      Charged: (data, meta, rows) => {
        const id = keyOf(data, meta);
        rows.put({ id, total: (rows.get(id)?.total ?? 0) + checked(data.amount) });
      },
    },
  },
});

export default {
  api: 3,
  aggregates: {
    person: {
      initial: { name: "" },
      commands: { Name: { schema: name, decide: (_state, data) => [{ type: "Named", data }] } },
      events: { Named: { schema: name, evolve: (_state, data) => data } },
      erase: () => [],
    },
    bill: {
      initial: { person: "", total: 0 },
      justifications: { operator: 1_000_000 },
      commands: { Charge: { schema: charge, decide: (_state, data) => [{ type: "Charged", data }] } },
      events: { Charged: { schema: charge, evolve: (state, { person, amount }) => ({ person, total: state.total + amount }) } },
      erase: () => [],
    },
  },
  views: {
    bill_totals: summing((_data, meta) => meta.id),
    person_totals: summing((data) => data.person),
    newest_bills: {
      key: "id",
      columns: { id: "text", bill: "text" },
      keepsErased: true,
      on: { bill: { Charged: (data, meta, rows) => rows.put({ id: data.person, bill: meta.id }) } },
    },
  },
  exports: "all",
};
