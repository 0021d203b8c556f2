// The team and invitation aggregates. Commands marked `internal` are sent by this app's transactions.

import { defineAggregate } from "phalanx-sdk";
import { z } from "zod";
import { teamOf } from "./ids.js";
import { label, slug } from "./schemas.js";

export const INVITATION_MS = 7 * 86_400_000;

const founding = { name: label, owner: slug };

export const team = defineAggregate({
  stateVersion: 2,
  state: {
    name: z.string().default(""),
    owner: z.string().default(""),
    members: z.array(slug).default([]),
    // Lists a person once for each time that they were removed from the team.
    removed: z.array(slug).default([]),
  },
  rejections: ["team-exists", "already-member"],
  commands: {
    Create: {
      internal: true,
      schema: founding,
      decide: (state, body) => (state.owner ? { rejection: "team-exists" } : [{ type: "Created", data: body }]),
    },
    Add: {
      internal: true,
      schema: { person: slug },
      decide: (state, { person }) =>
        state.members.includes(person)
          ? { rejection: "already-member", detail: "you are in this team already" }
          : [{ type: "Added", data: { person, isOwner: person === state.owner } }],
    },
    Remove: {
      // It is also the reply to a rejected `Join`.
      internal: false,
      schema: { person: slug },
      decide: (state, body) => (state.members.includes(body.person) ? [{ type: "Removed", data: body }] : []),
    },
  },
  events: {
    Created: { schema: founding, evolve: (state, data) => ({ ...state, ...data }) },
    Added: {
      schema: { person: slug, isOwner: z.boolean() },
      evolve: (state, { person }) => ({ ...state, members: [...state.members, person] }),
      // The person is outside the team's partition, so this needs an effect. If they are erased or not registered,
      // `Join` is rejected and they are removed from the team again.
      effects: (_state, { person }, { id }) => [
        { send: "person", id: person, command: "Join", body: { team: teamOf(id) }, rejected: { command: "Remove", body: { person } } },
      ],
    },
    Removed: {
      schema: { person: slug },
      evolve: (state, { person }) => ({ ...state, members: state.members.filter((each) => each !== person), removed: [...state.removed, person] }),
      effects: (state, { person }, { id }) => [
        { send: "person", id: person, command: "Leave", body: { team: teamOf(id) } },
        ...(person === state.owner ? [{ send: "subscription", id, command: "Cancel" }] : []),
      ],
    },
  },
});

/**
 * `removals` is the number of times the person had been removed from the team before this invitation. If they are
 * removed again, the invitation becomes invalid.
 */
const offer = { person: slug, message: label, removals: z.int().optional() };

export const invitation = defineAggregate({
  stateVersion: 2,
  state: {
    person: z.string().default(""),
    message: z.string().default(""),
    removals: z.int().default(0),
    isOpen: z.boolean().default(false),
  },
  commands: {
    Invite: { internal: true, schema: offer, decide: (_state, body) => [{ type: "Invited", data: body }] },
    Close: { decide: (state) => (state.isOpen ? [{ type: "Closed" }] : []) },
  },
  events: {
    Invited: {
      schema: offer,
      evolve: (_state, data) => ({ ...data, removals: data.removals ?? 0, isOpen: true }),
      effects: (_state, _data, { now }) => [{ timer: "expiry", at: now + INVITATION_MS, command: "Close" }],
    },
    Closed: { evolve: (state) => ({ ...state, isOpen: false }), effects: () => [{ cancel: "expiry" }] },
  },
});
