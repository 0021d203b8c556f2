// Purchases that reserve a product of `warehouse.js`, and a view of its stock.

const counted = { type: "object", properties: { count: { type: "integer" } }, required: ["count"] };

export default {
  api: 3,
  accepts: { product: { Restocked: 1 } },
  aggregates: {
    purchase: {
      initial: {},
      commands: { Place: { schema: counted, decide: (_state, data) => [{ type: "Placed", data }] } },
      events: {
        Placed: { schema: counted, evolve: (state) => state, effects: (_state, body) => [{ send: "product", id: "tea", command: "Reserve", body }] },
      },
    },
  },
  views: { supply: { from: "product", key: "id", columns: { id: "text", stock: "integer" } } },
};
