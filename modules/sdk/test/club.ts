// A module with every kind of effect, inboxes and a transaction. It runs in the test kit's `world` and on a node.

import { defineAggregate, defineModule, defineTransaction, type CloudEvent } from "phalanx-sdk";
import { z } from "zod";

export const DELAY_MS = 200;

const none = z.object({});
const note = z.object({ text: z.string() });
const email = z.object({ email: z.email() });
const card = z.object({ card: z.string() });
const receipt = z.object({ receipt: z.object({ id: z.string(), trace: z.string() }) });
const plan = z.object({ cron: z.string(), zone: z.string(), times: z.int() });
const noted = { command: "Note", field: "text" } as const;

export const member = defineAggregate({
  initial: { email: "", paid: 0, reminders: 0 },
  justifications: { test: 1000 },
  rejections: { unpaid: none, unknown: none },
  commands: {
    Register: { schema: email, decide: (_, data) => [{ type: "Applied", data }] },
    Admit: { internal: true, schema: email, decide: (_, data) => [{ type: "Admitted", data }] },
    Pay: { schema: card, decide: (state, data) => (state.email ? [{ type: "Billed", data }] : { rejection: "unknown" }) },
    Confirm: { internal: true, schema: receipt, decide: (_, data) => [{ type: "Paid", data }] },
    Refund: { internal: true, decide: (state) => (state.paid > 0 ? [{ type: "Refunded" }] : { rejection: "unpaid" }) },
    Plan: { schema: plan, decide: (_, data) => [{ type: "Planned", data }] },
    Remind: { internal: true, decide: (state) => (state.email ? [{ type: "Reminded" }] : { rejection: "unknown" }) },
    Leave: { decide: () => [{ type: "Noted", data: { text: "bye" } }, { type: "Left" }] },
    Note: { internal: false, schema: note, decide: (_, data) => [{ type: "Noted", data }] },
  },
  events: {
    Applied: {
      schema: email,
      evolve: (state) => state,
      effects: (_, body) => [{ claim: "emails", value: body.email, done: { command: "Admit", body }, rejected: noted }],
    },
    Admitted: { schema: email, evolve: (state, data) => ({ ...state, ...data }) },
    Billed: {
      schema: card,
      evolve: (state) => state,
      effects: (_, body) => [{ call: "charge", body, done: { command: "Confirm", field: "receipt" }, rejected: noted }],
    },
    Paid: { schema: receipt, evolve: (state) => ({ ...state, paid: state.paid + 1 }) },
    Refunded: { evolve: (state) => ({ ...state, paid: state.paid - 1 }) },
    Planned: {
      schema: plan,
      evolve: (state, { times }) => ({ ...state, reminders: times }),
      effects: (_, { cron, zone }) => [{ timer: "remind", cron, zone, command: "Remind" }],
    },
    Reminded: {
      evolve: (state) => ({ ...state, reminders: state.reminders - 1 }),
      effects: (state) => (state.reminders > 0 ? [] : [{ cancel: "remind" }]),
    },
    Left: { evolve: (state) => ({ ...state, paid: 0 }), effects: (_state, _data, { now }) => [{ eraseAt: now + DELAY_MS }] },
    Noted: { schema: note, evolve: (state) => state },
  },
  erase: (state) => (state.paid > 0 ? { rejection: "paid" } : [{ release: "emails", value: state.email }]),
});

const target = z.object({ member: z.string() });

const course = defineAggregate({
  initial: { taken: 0 },
  justifications: { test: 1000 },
  commands: {
    Take: { internal: true, decide: (state) => [{ type: "Taken", data: { seat: state.taken + 1 } }] },
    Invite: { schema: target, decide: (_, data) => [{ type: "Invited", data }] },
    Expel: { schema: target, decide: (_, data) => [{ type: "Expelled", data }] },
    Note: { internal: true, schema: note, decide: (_, data) => [{ type: "Noted", data }] },
  },
  events: {
    Taken: { schema: z.object({ seat: z.int() }), evolve: (_, { seat }) => ({ taken: seat }) },
    Invited: {
      schema: target,
      evolve: (state) => state,
      effects: (_, data) => [{ send: "member", id: data.member, command: "Note", body: { text: "invited" }, rejected: noted }],
    },
    Expelled: {
      schema: target,
      evolve: (state) => state,
      effects: (_, data) => [{ erase: "member", id: data.member, done: { command: "Note", body: { text: "gone" } }, rejected: noted }],
    },
    Noted: { schema: note, evolve: (state) => state },
  },
});

const Enrol = defineTransaction({ course, member }, {
  schema: z.object({ course: z.string(), member: z.string(), card: z.string().default("visa") }),
  rejections: { full: z.object({ taken: z.int(), sequences: z.array(z.int()) }) },
  participants: (body) => [{ type: "member", id: body.member }, { type: "course", id: body.course }],
  decide: ([, { taken }], body, { sequences }) =>
    taken > 0
      ? { rejection: "full", taken, sequences }
      : [
          { send: "course", id: body.course, command: "Take" },
          { send: "course", id: body.course, command: "Take" },
          { send: "member", id: body.member, command: "Pay", body: { card: body.card } },
        ],
});

export default defineModule({
  api: 3,
  aggregates: { member, course },
  transactions: { Enrol },
  claims: ["emails"],
  exports: {
    aggregates: { member: { commands: ["Note"], events: ["Applied", "Admitted", "Billed", "Paid", "Reminded", "Noted"], state: true } },
    views: ["members"],
    calls: ["charge"],
  },
  calls: {
    charge: {
      endpoint: "payments",
      schema: card.extend({ cents: z.int().default(900) }),
      request: (input) => ({ path: "/charges", query: { for: "Zoë & co" }, form: { card: input.card, items: [{ cents: input.cents }] } }),
      response: ({ status, json, headers }) => {
        if (status === 402) return { rejection: "declined" };
        return json ? { output: { id: json.id, trace: headers["x-trace"] } } : { retry: "no JSON" };
      },
    },
  },
  inboxes: {
    provider: {
      id: (body) => body.id,
      map: (body, headers) => {
        if (!body.member) return body.type === "ping" ? [] : { refuse: "no member" };
        const text = Object.entries(headers).filter(([name]) => name.startsWith("x-")).join();
        return [
          { send: "member", id: body.member, command: "Refund", retryable: body.isEarly ? ["unpaid"] : [] },
          { send: "member", id: body.member, command: "Note", body: { text }, retryable: [] },
        ];
      },
    },
    partner: {
      map: (event: CloudEvent) => [
        { send: "member", id: event.subject ?? "", command: "Note", body: { text: JSON.stringify(Object.entries(event).toSorted()) }, retryable: [] },
      ],
    },
  },
  views: {
    members: { from: "member", key: "id", columns: { id: "text", email: "text", paid: "integer" } },
  },
});
