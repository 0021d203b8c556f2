// The module that needs format 4. A negative reading makes a dead letter in the view `readings`.

const reading = { type: "object", properties: { units: { type: "integer" } }, required: ["units"] };
const bill = { type: "object", properties: { at: { type: "string" } }, required: ["at"] };

export default {
  api: 2,
  aggregates: {
    meter: {
      initial: { units: 0, bills: [] },
      justifications: { operator: 1000 },
      commands: {
        Install: { decide: () => [{ type: "Installed" }] },
        Read: { schema: reading, decide: (_state, data) => [{ type: "Read", data }] },
        Bill: { internal: true, decide: () => [{ type: "Billed", data: { at: new Date().toISOString() } }] },
      },
      events: {
        Installed: {
          evolve: (state) => state,
          effects: () => [{ timer: "bill", cron: "0 12 29 2 *", zone: "Asia/Tokyo", command: "Bill" }],
        },
        Read: { schema: reading, evolve: (state, { units }) => ({ ...state, units: state.units + units }) },
        Billed: { schema: bill, evolve: (state, { at }) => ({ ...state, bills: [...state.bills, at] }) },
      },
    },
  },
  views: {
    // Without code, so that a newer database of time zones does not rebuild it.
    meters: { from: "meter", store: "reports", key: "id", columns: { id: "text", units: "integer", bills: "json" } },
    readings: {
      scope: "aggregate",
      key: "id",
      columns: { id: "text", units: "integer", read_at: "time" },
      on: {
        meter: {
          Read({ units }, meta, rows) {
            if (units < 0) throw new Error("a negative reading");
            rows.put({ id: `${meta.id}/${meta.sequence}`, units, read_at: Date.now() });
          },
        },
      },
    },
  },
};
