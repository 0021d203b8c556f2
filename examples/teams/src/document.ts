// A team's document. The policy decides who may touch it.

import { defineAggregate } from "phalanx-sdk";
import { z } from "zod";
import { label, trimmed } from "./schemas.js";

const content = { text: z.string().max(10_000) };

export const document = defineAggregate({
  state: { title: z.string().default(""), text: z.string().default(""), exists: z.boolean().default(false) },
  rejections: ["id-taken", "no-document"],
  commands: {
    Create: {
      schema: { title: trimmed },
      decide: (state, body) => (state.title ? { rejection: "id-taken" } : [{ type: "Created", data: body }]),
    },
    Edit: {
      schema: content,
      decide: (state, body) =>
        state.exists ? [{ type: "Edited", data: body }] : { rejection: "no-document", detail: "the document does not exist" },
    },
    Delete: { decide: (state) => (state.exists ? [{ type: "Deleted" }] : []) },
  },
  events: {
    Created: { schema: { title: label }, evolve: (state, { title }) => ({ ...state, title, exists: true }) },
    Edited: { schema: content, evolve: (state, { text }) => ({ ...state, text }) },
    Deleted: { evolve: (state) => ({ ...state, exists: false }) },
  },
});
