// Baskets of many lines, and a view that reads a row for each line.

export default {
  api: 3,
  aggregates: {
    basket: {
      commands: { Buy: { schema: { type: "object" }, decide: (_state, data) => [{ type: "Bought", data }] } },
      events: { Bought: { schema: { type: "object" }, evolve: (state) => state } },
    },
  },
  views: {
    sold: {
      key: "sku",
      columns: { sku: "text", count: "integer" },
      on: {
        basket: {
          Bought({ lines, read }, _meta, rows) {
            const skus = lines.map((line) => line.sku);
            const found = read === "getMany" ? rows.getMany(skus) : skus.map((sku) => rows.get(sku));
            lines.forEach(({ sku, count }, at) => rows.put({ sku, count: (found[at]?.count ?? 0) + count }));
          },
        },
      },
    },
  },
};
