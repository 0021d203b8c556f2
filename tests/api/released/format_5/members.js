// The module that needs format 5. Version 2 makes addresses unique, and shows a reader only their domain.

const VERSION = 1;

/** @param {string} name */
const text = (name) => ({ type: "object", properties: { [name]: { type: "string" } }, required: [name] });
const pair = { type: "object", properties: { ids: { type: "array" }, at: { type: "string" } }, required: ["ids"] };
const setEmail = (id, email) => ({ send: "member", id, command: "SetEmail", body: { email } });

export default {
  api: 2,
  aggregates: {
    member: {
      initial: { email: "", renewals: [] },
      justifications: { operator: 1000 },
      ...(VERSION > 1 && {
        unique: { email: ({ email }) => email.toLowerCase() || null },
        // The schema drops `email`.
        present: ({ email }) => ({ domain: email.split("@")[1], email }),
        presented: text("domain"),
      }),
      commands: {
        SetEmail: { schema: text("email"), decide: (_state, data) => [{ type: "EmailSet", data }] },
        OrderSwap: { schema: pair, decide: (_state, data) => [{ type: "SwapOrdered", data }] },
        Subscribe: { decide: () => [{ type: "Subscribed" }] },
        Renew: {
          internal: true,
          decide: (_state, _body, { occurredAt }) => [{ type: "Renewed", data: { due: new Date(occurredAt).toISOString() } }],
        },
      },
      events: {
        EmailSet: { schema: text("email"), evolve: (state, { email }) => ({ ...state, email }) },
        SwapOrdered: {
          schema: pair,
          evolve: (state) => state,
          effects: (_state, { ids, at }) => [{ transaction: "Swap", body: { ids }, ...(at && { timer: "swap", at: Date.parse(at) }) }],
        },
        Subscribed: {
          evolve: (state) => state,
          effects: () => [{ timer: "renew", cron: "0 0 1 6 *", command: "Renew" }],
        },
        Renewed: { schema: text("due"), evolve: (state, { due }) => ({ ...state, renewals: [...state.renewals, due] }) },
      },
    },
  },
  transactions: {
    Swap: {
      schema: pair,
      participants: ({ ids }) => ids.map((id) => ({ type: "member", id })),
      decide: ([a, b], { ids }) => [setEmail(ids[0], b.email), setEmail(ids[1], a.email)],
    },
  },
};
