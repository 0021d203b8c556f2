// An aggregate that stores the metadata that its code gets, with everything else that can take or show metadata.

const anything = { type: "object" };

export default {
  api: 3,
  exports: "all",
  aggregates: {
    witness: {
      initial: {},
      justifications: { operator: 1_000_000 },
      commands: {
        See: { internal: false, decide: (_state, _body, context) => [{ type: "Seen", data: { seen: context.metadata } }] },
        Run: { schema: anything, decide: (_state, data) => [{ type: "Ran", data }] },
      },
      events: {
        Seen: { schema: anything, evolve: (_state, data) => data },
        Ran: {
          schema: anything,
          evolve: (state) => state,
          effects: (_state, { effects }, { now }) => effects.map((it) => (it.timer ? { ...it, at: now } : it)),
        },
      },
      erase: () => [],
    },
  },
  transactions: {
    witness_all: {
      schema: anything,
      participants: ({ to }) => to,
      decide: (_states, { to }) => to.map(({ type, id }) => ({ send: type, id, command: "See" })),
    },
  },
  inboxes: {
    witness_hook: { id: ({ id }) => id, map: ({ id, metadata }) => [{ send: "witness", id, command: "See", metadata }] },
  },
  views: {
    witness_rows: {
      key: "id",
      columns: { id: "text", seen: "json" },
      on: { witness: { Seen: (_data, meta, rows) => rows.put({ id: meta.id, seen: meta.metadata }) } },
      onErased: { witness: (meta, rows) => rows.delete(meta.id) },
    },
  },
  publications: {
    witness_feed: { events: { seen: anything }, on: { witness: { Seen: (_data, meta) => ({ type: "seen", data: { meta } }) } } },
  },
};
