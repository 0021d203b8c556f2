// The module that `make compare` measures, written as the template teaches. Each type has a `from` view.

import { defineAggregate, defineModule, defineTransaction } from "phalanx-sdk";
import { z } from "zod";

const REMINDER_MS = 15 * 60_000;

const amount = { amount_cents: z.int().positive() };
const holder = { owner: z.string().min(1).max(200), currency: z.string().length(3) };

const account = defineAggregate({
  state: {
    owner: z.string().default(""),
    currency: z.string().default(""),
    balance_cents: z.int().default(0),
    status: z.enum(["new", "open"]).default("new"),
  },
  justifications: { operator: 1_000_000 },
  rejections: ["account-already-open", "account-not-open", "insufficient-funds"],
  commands: {
    OpenAccount: {
      schema: holder,
      decide: (state, body) => (state.status === "new" ? [{ type: "AccountOpened", data: body }] : { rejection: "account-already-open" }),
    },
    Deposit: {
      schema: amount,
      decide: (state, body) => (state.status === "open" ? [{ type: "MoneyDeposited", data: body }] : { rejection: "account-not-open" }),
    },
    Withdraw: {
      schema: amount,
      decide: (state, body) =>
        state.balance_cents >= body.amount_cents ? [{ type: "MoneyWithdrawn", data: body }] : { rejection: "insufficient-funds" },
    },
  },
  events: {
    AccountOpened: { schema: holder, evolve: (state, data) => ({ ...state, ...data, status: "open" }) },
    MoneyDeposited: { schema: amount, evolve: (state, data) => ({ ...state, balance_cents: state.balance_cents + data.amount_cents }) },
    MoneyWithdrawn: { schema: amount, evolve: (state, data) => ({ ...state, balance_cents: state.balance_cents - data.amount_cents }) },
  },
});

const lines = z.array(z.object({ product: z.string().min(1), quantity: z.int().positive(), unit_price_cents: z.int().nonnegative() }));
const content = { email: z.email(), lines };

const cart = defineAggregate({
  state: { email: z.string().default(""), lines: lines.default([]) },
  commands: { Fill: { schema: content, decide: (_state, body) => [{ type: "Filled", data: body }] } },
  events: { Filled: { schema: content, evolve: (_state, data) => data } },
});

const payment = defineAggregate({
  state: { paid_cents: z.int().default(0) },
  commands: {
    Pay: { schema: amount, decide: (_state, body) => [{ type: "Paid", data: body }] },
    Remind: { internal: true, decide: () => [] },
  },
  events: {
    Paid: {
      schema: amount,
      evolve: (state, data) => ({ paid_cents: state.paid_cents + data.amount_cents }),
      effects: (_state, data, context) => [
        { send: "account", id: context.id, command: "Deposit", body: data },
        { timer: "reminder", at: context.now + REMINDER_MS, command: "Remind" },
      ],
    },
  },
});

const MoveMoney = defineTransaction(
  { account },
  {
    schema: { from: z.string(), to: z.string(), ...amount },
    participants: (body) => [
      { type: "account", id: body.from },
      { type: "account", id: body.to },
    ],
    decide: (_states, { from, to, amount_cents }) => [
      { send: "account", id: from, command: "Withdraw", body: { amount_cents } },
      { send: "account", id: to, command: "Deposit", body: { amount_cents } },
    ],
  },
);

export default defineModule({
  api: 3,
  aggregates: { account, cart, payment },
  transactions: { MoveMoney },
  views: {
    accounts: { from: "account", indexes: [["owner"], ["balance_cents"]] },
    carts: { from: "cart" },
    payments: { from: "payment" },
  },
});
