// The module of a fixture. Version 2 renames the field of an event, and version 3 doubles every top-up.

const VERSION = 1;

const integer = { type: "integer" };
const field = VERSION === 1 ? "cents" : "amount";

/** @param {Record<string, object>} properties */
function object(properties) {
  return { type: "object", properties, required: Object.keys(properties), additionalProperties: false };
}

export default {
  api: 1,
  aggregates: {
    wallet: {
      initial: { owner: "", balance: 0 },
      justifications: { operator: 1000 },
      commands: {
        Open: { schema: object({ owner: { type: "string" } }), decide: (_state, data) => [{ type: "Opened", data }] },
        TopUp: {
          schema: object({ cents: integer }),
          decide: (_state, { cents }) => [{ type: "ToppedUp", data: { [field]: VERSION === 3 ? 2 * cents : cents } }],
        },
        PromiseBonus: { decide: () => [{ type: "BonusPromised" }] },
      },
      events: {
        Opened: { schema: object({ owner: { type: "string" } }), evolve: (state, { owner }) => ({ ...state, owner }) },
        ToppedUp: {
          ...(VERSION > 1 && { version: 2, upcast: { 1: ({ cents }) => ({ amount: cents }) } }),
          schema: object({ [field]: integer }),
          evolve: (state, data) => ({ ...state, balance: state.balance + data[field] }),
        },
        BonusPromised: {
          evolve: (state) => state,
          effects: () => [{ timer: "bonus", at: Date.UTC(2015, 0), command: "TopUp", body: { cents: 4000 } }],
        },
      },
      erase: () => [],
    },
  },
  views: {
    wallets: {
      key: "id",
      columns: { id: "text", owner: { type: "text", searchable: true }, opened_at: "time", top_ups: "json" },
      indexes: [["opened_at"]],
      on: {
        wallet: {
          Opened: ({ owner }, meta, rows) => rows.put({ id: meta.id, owner, opened_at: meta.time, top_ups: [] }),
          ToppedUp(data, meta, rows) {
            const row = rows.get(meta.id);
            rows.put({ ...row, top_ups: [...row.top_ups, data[field]] });
          },
        },
      },
      onErased: { wallet: (meta, rows) => rows.delete(meta.id) },
    },
  },
};
