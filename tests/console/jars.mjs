// A module of jars, for the scenarios that need their own code. Its views fail on an amount below 0.

/** The source. `factor` is what `evolve` multiplies each amount by. */
export const jars = (factor = 1) => `
  const object = (properties) => ({ type: "object", properties, required: Object.keys(properties) });
  const amount = object({ amount: { type: "integer" } });
  const label = object({ owner: { type: "string" } });
  const checked = (value) => {
    if (value < 0) throw new Error("cannot take " + value);
    return value;
  };
  const columns = { id: "text", total: "integer" };
  export default {
    api: 3,
    aggregates: {
      jar: {
        initial: { owner: "", total: 0 },
        rejections: { "too-big": object({ max: { type: "integer" } }) },
        commands: {
          Label: { schema: label, decide: (_, data) => [{ type: "Labelled", data }] },
          Add: { schema: amount, decide: (_, data) => (data.amount > 1000 ? { rejection: "too-big", max: 1000 } : [{ type: "Added", data }]) },
        },
        events: {
          Labelled: { schema: label, evolve: (state, { owner }) => ({ ...state, owner }) },
          Added: { schema: amount, evolve: (state, data) => ({ ...state, total: state.total + ${factor} * data.amount }) },
        },
        erase: () => [],
      },
    },
    views: {
      jar_totals: {
        scope: "aggregate",
        key: "id",
        columns,
        on: { jar: { Added: (data, { id }, rows) => rows.put({ id, total: (rows.get(id)?.total ?? 0) + checked(data.amount) }) } },
      },
      jar_states: { from: "jar", key: "id", columns, row: ({ total }) => ({ total: checked(total) }) },
    },
  };`;
