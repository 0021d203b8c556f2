// A module of `api: 3` with each short form, whose aggregates send to each other.

import { defineAggregate, defineModule } from "phalanx-sdk";
import { z } from "zod";

const justifications = { test: 1000 };
const details = { plate: z.string().trim().default(""), gearCount: z.int().default(3), tags: z.array(z.string()).default([]), weightKg: z.number().optional() };
const loan = { rider: z.string() };

const bike = defineAggregate({
  justifications,
  state: { ...details, isOut: z.boolean().default(false) },
  rejections: ["already-out"],
  unique: { plate: (state) => state.plate },
  commands: {
    Describe: { schema: details, decide: (_state, body) => [{ type: "Described", data: body }] },
    Lend: { schema: loan, decide: (state, body) => (state.isOut ? { rejection: "already-out" } : [{ type: "Lent", data: body }]) },
  },
  events: {
    Described: { schema: details, evolve: (state, data) => ({ ...state, ...data }) },
    Lent: { schema: loan, evolve: (state) => ({ ...state, isOut: true }), effects: (_state, { rider }) => [{ send: "rider", id: rider, command: "Note", body: { lastNote: "lent" } }] },
  },
});

const rider = defineAggregate({
  justifications,
  state: { lastNote: z.string().nullable().default(null) },
  commands: {
    Ask: { schema: { bike: z.string() }, decide: (_state, body) => [{ type: "Asked", data: body }] },
    Note: { internal: false, schema: { properties: { lastNote: { type: "string" } }, required: ["lastNote"] }, decide: (_state, body) => [{ type: "Noted", data: body }] },
  },
  events: {
    Asked: {
      schema: { bike: z.string() },
      evolve: (state) => state,
      effects: (_state, data, { id }) => [{ send: "bike", id: data.bike, command: "Lend", body: { rider: id }, rejected: { command: "Note", field: "lastNote" } }],
    },
    Noted: { schema: {}, evolve: (state, data) => ({ ...state, ...data }) },
  },
});

export default defineModule({
  api: 3,
  aggregates: { bike, rider },
  views: { bikes: { from: "bike", indexes: [["isOut"]] }, riders: { from: "rider", columns: ["lastNote"] } },
});
