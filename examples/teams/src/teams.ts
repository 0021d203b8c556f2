// The module's entry point. It connects the aggregates to the payment provider, and defines the views.

import { defineModule } from "phalanx-sdk";
import { z } from "zod";
import { invoice, subscription } from "./billing.js";
import { document } from "./document.js";
import { teamOf } from "./ids.js";
import { person } from "./person.js";
import { invitation, team } from "./team.js";
import { CreateTeam, Invite, JoinTeam, SetSeats } from "./transactions.js";

/** Matches only our refunds: the provider also reports charges made by hand or by other products. */
const ourRefund = z.object({
  type: z.literal("refund.created"),
  data: z.object({ object: z.looseObject({ metadata: z.object({ invoice: z.string().regex(/^[a-z0-9-]{1,40}![\d-]{1,10}$/) }) }) }),
});

export default defineModule({
  api: 3,
  aggregates: { person, team, invitation, document, subscription, invoice },
  transactions: { CreateTeam, Invite, JoinTeam, SetSeats },

  calls: {
    charge: {
      endpoint: "payments",
      schema: { invoice: z.string(), cents: z.int() },
      request: (input) => ({ method: "POST", path: "/v1/charges", form: { amount: input.cents, metadata: { invoice: input.invoice } } }),
      response: ({ status, json }) => {
        if (status === 402) return { rejection: "card-declined" };
        return status < 300 ? { output: json.id } : { retry: `status ${status}` };
      },
    },
  },

  inboxes: {
    provider: {
      id: (event) => event?.id,
      map: (event) => {
        const refund = ourRefund.safeParse(event).data?.data.object;
        if (!refund) return [];
        const cents = z.int().positive().safeParse(refund.amount).data;
        if (!cents) return { refuse: "the refund's amount is not a number of cents" };
        // The refund's webhook may arrive before the invoice is marked as paid. With `retryable`, the provider then
        // gets an error and sends the webhook again.
        return [{ send: "invoice", id: refund.metadata.invoice, command: "Refund", body: { cents }, retryable: ["not-paid"] }];
      },
    },
  },

  views: {
    memberships: {
      description: "Who belongs to which team. The access policy reads its claims from this view.",
      store: "access",
      scope: "aggregate",
      key: "id",
      columns: { id: "text", person: "text", team: "text", owned: { type: "text", nullable: true } },
      indexes: [["person"]],
      on: {
        team: {
          Added: (data, { id }, rows) =>
            rows.put({ id: `${id}/${data.person}`, person: data.person, team: teamOf(id), owned: data.isOwner ? teamOf(id) : null }),
          Removed: (data, { id }, rows) => rows.delete(`${id}/${data.person}`),
        },
      },
    },
    people: { from: "person", columns: ["name"] },
    members: {
      description: "The names that teammates see. A name is deleted when its person is erased.",
      scope: "aggregate",
      key: "id",
      columns: { id: "text", person: "text", team: "text", name: "text" },
      indexes: [["team"]],
      on: {
        person: {
          Joined: (data, { id }, rows) => rows.put({ id: `${id}/${data.team}`, person: id, ...data }),
          Left: (data, { id }, rows) => rows.delete(`${id}/${data.team}`),
        },
      },
    },
    teams: {
      from: "team",
      columns: { name: "text", owner: "text", members: "list" },
      links: { plan: { column: "id", view: "plans" } },
    },
    plans: { from: "subscription", columns: ["seats", "zone"] },
    invitations: {
      from: "invitation",
      columns: { team: "text", person: "text", message: "text" },
      indexes: [["person"], ["team"]],
      row: (offer, { id }) => (offer.isOpen ? { team: teamOf(id), person: offer.person, message: offer.message } : null),
    },
    documents: {
      from: "document",
      columns: { team: "text", title: "text", text: "text", revision: "integer" },
      indexes: [["team"]],
      row: ({ exists, ...content }, { id, sequence }) => (exists ? { team: teamOf(id), revision: sequence, ...content } : null),
    },
    invoices: {
      from: "invoice",
      columns: { team: "text", month: "text", cents: "integer", status: "text", charge: "text", revenue: "integer" },
      indexes: [["team"]],
      row: (state, { id }) => ({ team: teamOf(id), ...state }),
    },
  },
});
