// An aggregate that sends to those of `module.ts`, which send to it.

import { defineAggregate } from "phalanx-sdk";
import { z } from "zod";

const guest = z.object({ name: z.string(), diet: z.string().optional() });

export const seat = defineAggregate({
  state: { holder: z.string().default("") },
  commands: {
    Hold: {
      schema: {
        by: z.string(),
        note: z.string().optional(),
        side: z.enum(["left", "right"]).optional(),
        place: z.tuple([z.int(), z.int()]).optional(),
        guests: z.array(guest).default([]),
        extra: z.json().optional(),
      },
      decide: (_state, { by }) => [{ type: "Held", data: { by } }],
    },
    Pay: { schema: z.discriminatedUnion("by", [z.object({ by: z.literal("cash") }), z.object({ by: z.literal("card"), number: z.string() })]), decide: () => [] },
    Import: { schema: { type: "object" }, decide: () => [] },
  },
  events: {
    Held: { schema: { by: z.string() }, evolve: (_state, { by }) => ({ holder: by }), effects: (_state, { by }) => [{ send: "order", id: by, command: "Confirm" }] },
  },
});
