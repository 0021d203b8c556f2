// Products, and a view of the purchases of `ordering.js`.

const counted = { type: "object", properties: { count: { type: "integer" } }, required: ["count"] };
const stores = (type) => ({ schema: counted, decide: (_state, data) => [{ type, data }] });
const adds = (sign) => ({ schema: counted, evolve: ({ stock }, { count }) => ({ stock: stock + sign * count }) });

export default {
  api: 3,
  aggregates: {
    product: {
      initial: { stock: 0 },
      commands: { Restock: stores("Restocked"), Reserve: { ...stores("Reserved"), internal: true } },
      events: { Restocked: adds(1), Reserved: adds(-1) },
    },
  },
  views: {
    demand: {
      key: "id",
      columns: { id: "text", count: "integer" },
      on: { purchase: { Placed: ({ count }, { id }, rows) => rows.put({ id, count }) } },
    },
  },
};
