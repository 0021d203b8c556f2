// A team's document. The policy decides who may touch it.

import { defineAggregate } from "phalanx-sdk";
import { z } from "zod";
import { label, nothing } from "./schemas.js";

const titled = z.object({ title: label });
const content = z.object({ text: z.string().max(10_000) });

export const document = defineAggregate({
  initial: { title: "", text: "", exists: false },
  rejections: { "id-taken": nothing, "no-document": nothing },
  commands: {
    Create: {
      schema: titled,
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
    Created: { schema: titled, evolve: (state, { title }) => ({ ...state, title, exists: true }) },
    Edited: { schema: content, evolve: (state, { text }) => ({ ...state, text }) },
    Deleted: { evolve: (state) => ({ ...state, exists: false }) },
  },
});
