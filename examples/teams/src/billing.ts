// A subscription issues one invoice for each month of the team's calendar, and the invoice calls the provider.

import { DateTime, IANAZone } from "luxon";
import { defineAggregate } from "phalanx-sdk";
import { z } from "zod";
import { teamOf } from "./ids.js";
import { SEAT_CENTS } from "./price.js";
import { nothing, seats } from "./schemas.js";

const FIRST_OF_THE_MONTH = "0 3 1 * *";

const plan = z.object({ seats, zone: z.string() });
const size = plan.pick({ seats: true });
const bill = z.object({ month: z.string(), cents: z.int().positive() });

const currentBill = (terms: z.infer<typeof plan>): z.infer<typeof bill> => ({
  month: DateTime.now().setZone(terms.zone).toFormat("yyyy-MM"),
  cents: terms.seats * SEAT_CENTS,
});

export const subscription = defineAggregate({
  initial: { seats: 0, zone: "UTC", billed: "" },
  rejections: { "unknown-zone": nothing },
  commands: {
    Start: {
      internal: true,
      schema: plan,
      decide: (_state, body) =>
        IANAZone.isValidZone(body.zone)
          ? [{ type: "Started", data: body }, { type: "Billed", data: currentBill(body) }]
          : { rejection: "unknown-zone", detail: "give a time zone such as Europe/Berlin" },
    },
    Resize: { internal: true, schema: size, decide: (_state, body) => [{ type: "Resized", data: body }] },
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
    Resized: { schema: size, evolve: (state, data) => ({ ...state, ...data }) },
    Billed: {
      schema: bill,
      evolve: (state, { month }) => ({ ...state, billed: month }),
      effects: (_state, data, { id }) => [{ send: "invoice", id: `${teamOf(id)}!${data.month}`, command: "Issue", body: data }],
    },
    Cancelled: { evolve: (state) => ({ ...state, seats: 0 }), effects: () => [{ cancel: "monthly" }] },
  },
});

const receipt = z.object({ charge: z.string() });
const refund = bill.pick({ cents: true });

export const invoice = defineAggregate({
  initial: { month: "", cents: 0, status: "new", charge: "", revenue: 0 },
  rejections: { "not-paid": nothing, "not-charged": nothing },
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
