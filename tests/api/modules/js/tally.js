// A sum with a timer, a view and a publication. Tests rename and patch it.

const integer = { type: "integer" };
const object = (properties) => ({ type: "object", properties, required: Object.keys(properties), additionalProperties: false });

export default {
  api: 3,
  aggregates: {
    tally: {
      initial: { total: 0 },
      justifications: { operator: 1_000_000 },
      commands: {
        Add: { schema: object({ amount: integer }), decide: (_state, body) => [{ type: "Added", data: body }] },
        Remind: { decide: () => [{ type: "ReminderSet" }] },
        Ring: { internal: true, schema: object({ times: integer }), decide: () => [] },
      },
      events: {
        Added: { schema: object({ amount: integer }), evolve: (state, data) => ({ total: state.total + data.amount }) },
        ReminderSet: {
          evolve: (state) => state,
          effects: (_state, _data, context) => [{ timer: "ring", at: context.now + 86_400_000, command: "Ring", body: { times: 1 } }],
        },
      },
    },
  },
  views: {
    tally_totals: {
      key: "id",
      columns: { id: "text", total: "integer" },
      on: { tally: { Added: (data, { id }, rows) => rows.put({ id, total: (rows.get(id)?.total ?? 0) + data.amount }) } },
    },
  },
  publications: {
    tally_feed: {
      events: { added: object({ amount: integer }) },
      on: { tally: { Added: (data) => ({ type: "added", data: { amount: data.amount } }) } },
    },
  },
  exports: "all",
};
