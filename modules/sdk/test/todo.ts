import { defineAggregate, defineModule } from "phalanx-sdk";
import { z } from "zod";

const title = z.string().min(1);

const todo = defineAggregate({
  state: { title: z.string().default(""), isDone: z.boolean().default(false) },
  rejections: ["already-done"],
  commands: {
    Add: { schema: { title }, decide: (_state, body) => [{ type: "Added", data: body }] },
    Finish: { decide: (state) => (state.isDone ? { rejection: "already-done" } : [{ type: "Finished" }]) },
  },
  events: {
    Added: { schema: { title }, evolve: (state, data) => ({ ...state, ...data }) },
    Finished: { evolve: (state) => ({ ...state, isDone: true }) },
  },
});

export default defineModule({ api: 3, aggregates: { todo }, views: { todos: { from: "todo" } } });
