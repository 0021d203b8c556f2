// The module of bank.ts in the long forms of `api: 2`, for a comparison with a release that lacks `api: 3`.

import { z } from "zod";
import bank from "./bank.js";

type Definition = Record<string, any>;

const mapValues = (all: Definition, map: (each: Definition) => Definition): Definition =>
  Object.fromEntries(Object.entries(all).map(([name, each]) => [name, map(each)]));

const withObjectSchema = (part: Definition): Definition => (part.schema ? { ...part, schema: z.object(part.schema) } : part);

const longAggregate = ({ state, rejections = [], commands, events, ...rest }: Definition): Definition => ({
  ...rest,
  state: z.object(state),
  initial: z.object(state).parse({}),
  rejections: Object.fromEntries(rejections.map((code: string) => [code, z.object({})])),
  commands: mapValues(commands, withObjectSchema),
  events: mapValues(events, withObjectSchema),
});

const columns: Definition = {
  account: { id: "text", owner: "text", currency: "text", balance_cents: "integer", status: "text" },
  cart: { id: "text", email: "text", lines: "json" },
  payment: { id: "text", paid_cents: "integer" },
};

const { aggregates, transactions, views }: Definition = bank;

export default {
  api: 2,
  aggregates: mapValues(aggregates, longAggregate),
  transactions: mapValues(transactions, withObjectSchema),
  views: mapValues(views, (view) => ({ ...view, key: "id", columns: columns[view.from] })),
};
