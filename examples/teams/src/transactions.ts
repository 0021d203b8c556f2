// Rules that span aggregates: joining a team needs a free seat, and an invitation newer than the person's last removal.

import { defineTransaction } from "phalanx-sdk";
import { z } from "zod";
import { subscription } from "./billing.js";
import { invitationId, mainId, teamOf } from "./ids.js";
import { seats, slug, trimmed } from "./schemas.js";
import { invitation, team } from "./team.js";

const types = { team, subscription, invitation };

const teamAndSubscription = (name: string): [{ type: "team"; id: string }, { type: "subscription"; id: string }] => [
  { type: "team", id: mainId(name) },
  { type: "subscription", id: mainId(name) },
];

const removalsOf = (person: string, removed: readonly string[]): number => removed.filter((each) => each === person).length;

export const CreateTeam = defineTransaction(types, {
  schema: { team: slug, name: trimmed, owner: slug, seats, zone: z.string().regex(/^[A-Z][\w+/-]{1,60}$/) },
  participants: (body) => teamAndSubscription(body.team),
  decide: (_states, body) => [
    { send: "team", id: mainId(body.team), command: "Create", body: { name: body.name, owner: body.owner } },
    { send: "team", id: mainId(body.team), command: "Add", body: { person: body.owner } },
    { send: "subscription", id: mainId(body.team), command: "Start", body: { seats: body.seats, zone: body.zone } },
  ],
});

/** Inviting a person again renews their invitation. */
export const Invite = defineTransaction(types, {
  schema: { team: slug, person: slug, message: trimmed },
  rejections: ["already-member"],
  participants: (body) => [{ type: "team", id: mainId(body.team) }, { type: "invitation", id: invitationId(body.team, body.person) }],
  decide: ([{ members, removed }], { team: name, person, message }) => {
    if (members.includes(person)) return { rejection: "already-member", detail: "that person is in the team already" };
    const body = { person, message, removals: removalsOf(person, removed) };
    return [{ send: "invitation", id: invitationId(name, person), command: "Invite", body }];
  },
});

export const JoinTeam = defineTransaction(types, {
  schema: { invitation: z.string().regex(/^[a-z0-9-]+![a-z0-9-]+$/) },
  rejections: ["not-invited", "no-seat"],
  participants: (body) => [...teamAndSubscription(teamOf(body.invitation)), { type: "invitation", id: body.invitation }],
  decide: ([{ members, removed }, plan, { person, removals, isOpen }], body, { principal }) => {
    if (!isOpen || person !== principal) return { rejection: "not-invited", detail: "the invitation is closed, or not yours" };
    if (removals < removalsOf(person, removed)) return { rejection: "not-invited", detail: "the invitation ended when you left the team" };
    if (members.length >= plan.seats) return { rejection: "no-seat", detail: "all seats are taken" };
    return [
      { send: "invitation", id: body.invitation, command: "Close" },
      { send: "team", id: mainId(teamOf(body.invitation)), command: "Add", body: { person } },
    ];
  },
});

export const SetSeats = defineTransaction(types, {
  schema: { team: slug, seats },
  rejections: ["seats-in-use"],
  participants: (body) => teamAndSubscription(body.team),
  decide: ([{ members }], body) =>
    body.seats < members.length
      ? { rejection: "seats-in-use", detail: `the team has ${members.length} members` }
      : [{ send: "subscription", id: mainId(body.team), command: "Resize", body: { seats: body.seats } }],
});
