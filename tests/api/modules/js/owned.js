// Views of the bills of `bills.js` in which each bill owns its rows. Handlers fail at the amount 13.

const state = { from: "bill", key: "id", columns: { id: "text", person: "text", total: "integer" } };
const lines = {
  scope: "aggregate",
  key: "id",
  columns: { id: "text", person: { type: "text", searchable: true }, running: "integer" },
  on: {
    bill: {
      Charged: ({ person, amount }, { id, sequence }, rows) => {
        if (amount === 13) throw new Error("an unlucky amount");
        const running = (rows.get(id)?.running ?? 0) + amount;
        rows.put({ id, person, running });
        rows.put({ id: `${id}/${sequence}`, person, running });
      },
    },
  },
};

export default {
  api: 3,
  views: {
    bill_states: state,
    bill_states_now: { ...state, onDemand: true },
    bill_lines: lines,
    bill_lines_now: { ...lines, onDemand: true },
    open_bills: {
      from: "bill",
      key: "id",
      columns: { id: "text", due: "integer", charges: "integer" },
      row: ({ total }, { sequence }) => (total === 0 ? null : { due: total, charges: sequence }),
    },
  },
  imports: [
    { module: "bills", kind: "event", subject: "bill", member: "Charged", forms: [1, 2].map((version) => ({ version, schema: {} })) },
    { module: "bills", kind: "state", subject: "bill", forms: [{ schema: {} }] },
  ],
};
