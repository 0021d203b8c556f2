// A part of the contract of the sample `account`.

const account = { module: "rust", subject: "account" } as const;
const amount = { type: "object", properties: { amount_cents: { type: "integer" } }, required: ["amount_cents"] } as const;
const state = { type: "object", properties: { is_open: { type: "boolean" } }, required: ["is_open"] } as const;

export const rust = {
  aggregates: {
    account: {
      commands: { Deposit: { ...account, kind: "command", member: "Deposit", forms: [{ schema: amount }] } },
      events: { MoneyDeposited: { ...account, kind: "event", member: "MoneyDeposited", forms: [{ version: 1, schema: amount }] } },
      state: { ...account, kind: "state", forms: [{ schema: state }] },
    },
  },
} as const;
