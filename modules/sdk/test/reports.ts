// A second module, which reads the events of `club.ts` and sends it commands.

import { defineAggregate, defineModule, type ManyRows, type Meta } from "phalanx-sdk";
import { z } from "zod";
import { club } from "./club.contract.js";
import { DELAY_MS } from "./club.js";

const survey = defineAggregate({
  justifications: { test: 1000 },
  commands: { Plan: { decide: () => [{ type: "Planned" }] }, Ask: { internal: true, decide: () => [{ type: "Asked" }] } },
  events: {
    Planned: { evolve: (state) => state, effects: (_state, _data, { now }) => [{ timer: "ask", at: now + DELAY_MS, command: "Ask" }] },
    Asked: {
      evolve: (state) => state,
      effects: (_state, _data, { id }) => [{ send: "member", id, command: "Note", body: { text: "asked" } }],
    },
  },
});

const columns = { id: "text", principal: { type: "text", nullable: true }, occurred: { type: "integer", nullable: true } } as const;
// Cron times differ between the test world and a node, so recent times are recorded as 0.
const record = (_: unknown, { id, sequence, time, principal, occurredAt }: Meta, rows: ManyRows<typeof columns>) =>
  rows.put({ id: `${id}/${sequence}`, principal, occurred: occurredAt !== null && Math.abs(time - occurredAt) < 600_000 ? 0 : occurredAt });

export default defineModule({
  api: 3,
  aggregates: { survey },
  imports: [club.aggregates.member, club.views.members],
  views: {
    senders: {
      scope: "aggregate",
      key: "id",
      columns,
      on: { member: { Applied: record, Admitted: record, Billed: record, Paid: record, Reminded: record, Noted: record } },
    },
    payers: {
      key: "id",
      columns: { id: "text", count: "integer", last: "text" },
      links: { member: { column: "last", view: "members" } },
      tables: { seen: { key: "id", columns: { id: "text" } } },
      keepsErased: true,
      on: {
        member: {
          Paid: (_, { id }, rows) => {
            if (rows.table("seen").get(id)) return;
            rows.table("seen").put({ id });
            rows.put({ id: "all", count: (rows.get("all")?.count ?? 0) + 1, last: id });
          },
        },
      },
    },
  },
  publications: {
    letters: {
      withState: true,
      events: { receipt: z.object({ to: z.string(), number: z.int() }), gone: z.object({ id: z.string(), sequence: z.int() }) },
      on: { member: { Paid: (_data, _meta, state) => ({ type: "receipt", data: { to: state.email, number: state.paid } }) } },
      onErased: { member: ({ id, sequence }) => ({ type: "gone", data: { id, sequence } }) },
    },
  },
});
