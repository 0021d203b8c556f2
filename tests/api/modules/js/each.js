// More of `script.js`: a transaction that sends one command to each of several scripts, and an inbox that sends what its requests list.

export default {
  api: 3,
  transactions: {
    Each: {
      schema: { type: "object", properties: { ids: { type: "array" }, command: { type: "string" }, body: { type: "object" } }, required: ["ids"] },
      participants: ({ ids }) => ids.map((id) => ({ type: "script", id })),
      decide: (_states, { ids, command, body }) => ids.map((id) => ({ send: "script", id, command, body })),
    },
  },
  inboxes: { relay: { id: ({ id }) => id, map: ({ sends }) => sends.map((it) => ({ retryable: [], ...it })) } },
};
