// A subscription issues one invoice for each month of the team's calendar, and the invoice calls the provider.

import { DateTime, IANAZone } from "luxon";
import { defineAggregate } from "phalanx-sdk";
import { z } from "zod";
import { teamOf } from "./ids.js";
import { SEAT_CENTS } from "./price.js";
import { seats } from "./schemas.js";

const FIRST_OF_THE_MONTH = "0 3 1 * *";

const plan = { seats, zone: z.string() };
const bill = { month: z.string(), cents: z.int().positive() };

const currentBill = (terms: { seats: number; zone: string }): { month: string; cents: number } => ({
  month: DateTime.now().setZone(terms.zone).toFormat("yyyy-MM"),
  cents: terms.seats * SEAT_CENTS,
});

export const subscription = defineAggregate({
  state: { seats: z.int().default(0), zone: z.string().default("UTC"), billed: z.string().default("") },
  rejections: ["unknown-zone"],
  commands: {
    Start: {
      internal: true,
      schema: plan,
      decide: (_state, body) =>
        IANAZone.isValidZone(body.zone)
          ? [{ type: "Started", data: body }, { type: "Billed", data: currentBill(body) }]
          : { rejection: "unknown-zone", detail: "give a time zone such as Europe/Berlin" },
    },
    Resize: { internal: true, schema: { seats }, decide: (_state, body) => [{ type: "Resized", data: body }] },
    Bill: {
      internal: true,
      decide: (state) => {
        const data = currentBill(state);
        // A team created on the 1st before 03:00 was already billed this month.
        return data.month === state.billed ? [] : [{ type: "Billed", data }];
      },
    },
    Cancel: { internal: true, decide: () => [{ type: "Cancelled" }] },
  },
  events: {
    Started: {
      schema: plan,
      evolve: (state, data) => ({ ...state, ...data }),
      effects: ({ zone }) => [{ timer: "monthly", cron: FIRST_OF_THE_MONTH, zone, command: "Bill" }],
    },
    Resized: { schema: { seats }, evolve: (state, data) => ({ ...state, ...data }) },
    Billed: {
      schema: bill,
      evolve: (state, { month }) => ({ ...state, billed: month }),
      effects: (_state, data, { id }) => [{ send: "invoice", id: `${teamOf(id)}!${data.month}`, command: "Issue", body: data }],
    },
    Cancelled: { evolve: (state) => ({ ...state, seats: 0 }), effects: () => [{ cancel: "monthly" }] },
  },
});

const receipt = { charge: z.string() };
const refund = { cents: bill.cents };

export const invoice = defineAggregate({
  state: {
    month: z.string().default(""),
    cents: z.int().default(0),
    status: z.enum(["new", "due", "paid", "declined"]).default("new"),
    charge: z.string().default(""),
    revenue: z.int().default(0),
  },
  rejections: ["not-paid", "not-charged"],
  commands: {
    Issue: { internal: true, schema: bill, decide: (state, body) => (state.status === "new" ? [{ type: "Issued", data: body }] : []) },
    Pay: { internal: true, schema: receipt, decide: (_state, body) => [{ type: "Paid", data: body }] },
    Decline: { internal: true, decide: () => [{ type: "Declined" }] },
    Refund: {
      internal: true,
      schema: refund,
      decide: (state, body) => {
        if (state.status === "paid") return [{ type: "Refunded", data: body }];
        // `not-paid` makes the provider retry its webhook, which helps only while the invoice is due.
        return state.status === "due" ? { rejection: "not-paid" } : { rejection: "not-charged" };
      },
    },
  },
  events: {
    Issued: {
      schema: bill,
      evolve: (state, data) => ({ ...state, ...data, status: "due" }),
      effects: (_state, { cents }, { id }) => [
        { call: "charge", body: { invoice: id, cents }, done: { command: "Pay", field: "charge" }, rejected: { command: "Decline" } },
      ],
    },
    Paid: { schema: receipt, evolve: (state, { charge }) => ({ ...state, charge, status: "paid", revenue: state.cents }) },
    Declined: { evolve: (state) => ({ ...state, status: "declined" }) },
    Refunded: { schema: refund, evolve: (state, { cents }) => ({ ...state, revenue: state.revenue - cents }) },
  },
});
