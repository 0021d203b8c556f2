// The rule that spans aggregates: nobody joins a team whose subscription has no free seat.

import { defineTransaction } from "phalanx-sdk";
import { z } from "zod";
import { subscription } from "./billing.js";
import { mainId, teamOf } from "./ids.js";
import { label, nothing, oneTeam, seats, slug } from "./schemas.js";
import { invitation, team } from "./team.js";

const types = { team, subscription, invitation };

const teamAndSubscription = (name: string): [{ type: "team"; id: string }, { type: "subscription"; id: string }] => [
  { type: "team", id: mainId(name) },
  { type: "subscription", id: mainId(name) },
];

export const CreateTeam = defineTransaction(types, {
  schema: oneTeam.extend({ name: label, owner: slug, seats, zone: z.string().regex(/^[A-Z][\w+/-]{1,60}$/) }),
  participants: (body) => teamAndSubscription(body.team),
  decide: (_states, body) => [
    { send: "team", id: mainId(body.team), command: "Create", body: { name: body.name, owner: body.owner } },
    { send: "team", id: mainId(body.team), command: "Add", body: { person: body.owner } },
    { send: "subscription", id: mainId(body.team), command: "Start", body: { seats: body.seats, zone: body.zone } },
  ],
});

export const JoinTeam = defineTransaction(types, {
  schema: z.object({ invitation: z.string().regex(/^[a-z0-9-]+![a-z0-9-]+$/) }),
  rejections: { "not-invited": nothing, "no-seat": nothing },
  participants: (body) => [...teamAndSubscription(teamOf(body.invitation)), { type: "invitation", id: body.invitation }],
  decide: ([{ members }, plan, { person, isOpen }], body, { principal }) => {
    if (!isOpen || person !== principal) return { rejection: "not-invited", detail: "the invitation is closed, or not yours" };
    if (members.length >= plan.seats) return { rejection: "no-seat", detail: "all seats are taken" };
    return [
      { send: "invitation", id: body.invitation, command: "Close" },
      { send: "team", id: mainId(teamOf(body.invitation)), command: "Add", body: { person } },
    ];
  },
});

export const SetSeats = defineTransaction(types, {
  schema: oneTeam.extend({ seats }),
  rejections: { "seats-in-use": nothing },
  participants: (body) => teamAndSubscription(body.team),
  decide: ([{ members }], body) =>
    body.seats < members.length
      ? { rejection: "seats-in-use", detail: `the team has ${members.length} members` }
      : [{ send: "subscription", id: mainId(body.team), command: "Resize", body: { seats: body.seats } }],
});
