// An owner that exports a part of what it has. `warehouse.contract.ts` is its contract.

import { defineAggregate, defineModule, defineTransaction } from "phalanx-sdk";
import { z } from "zod";

const count = z.int().min(1).max(1000);

const product = defineAggregate({
  state: { stock: z.int().default(0), supplier: z.string().default("secret") },
  rejections: ["out-of-stock"],
  commands: {
    Restock: { schema: { count }, decide: (_state, data) => [{ type: "Restocked", data }] },
    Reserve: {
      internal: true,
      schema: { count, note: z.email().optional() },
      decide: ({ stock }, body) => (body.count > stock ? { rejection: "out-of-stock" } : [{ type: "Reserved", data: { count: body.count } }]),
    },
  },
  events: {
    Restocked: { schema: { count }, evolve: (state, data) => ({ ...state, stock: state.stock + data.count }) },
    Reserved: { schema: { count }, evolve: (state, data) => ({ ...state, stock: state.stock - data.count }) },
  },
  erase: () => [],
});

const Audit = defineTransaction({ product }, { schema: { id: z.string() }, participants: ({ id }) => [{ type: "product", id }], decide: () => [] });

export default defineModule({
  api: 3,
  aggregates: { product },
  transactions: { Audit },
  calls: { quote: { endpoint: "carrier", schema: { count }, request: () => ({}), response: () => ({ output: 1 }) } },
  claims: ["sku"],
  exports: {
    aggregates: { product: { commands: ["Reserve"], events: ["Restocked"], state: ["stock"], erase: true } },
    transactions: ["Audit"],
    calls: ["quote"],
    claims: ["sku"],
  },
});
