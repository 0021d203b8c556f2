// A person's id is their principal. Only this aggregate stores their name, so erasing it removes the name everywhere.

import { defineAggregate } from "phalanx-sdk";
import { z } from "zod";
import { mainId } from "./ids.js";
import { label, slug, trimmed } from "./schemas.js";

export const person = defineAggregate({
  state: { name: z.string().default(""), teams: z.array(slug).default([]) },
  rejections: ["already-registered", "not-registered"],
  commands: {
    Register: {
      schema: { name: trimmed },
      decide: (state, body) => (state.name ? { rejection: "already-registered", detail: "you are registered already" } : [{ type: "Registered", data: body }]),
    },
    Join: {
      internal: true,
      schema: { team: slug },
      decide: ({ name }, { team }) => (name ? [{ type: "Joined", data: { team, name } }] : { rejection: "not-registered" }),
    },
    Leave: {
      internal: true,
      schema: { team: slug },
      decide: (state, body) => (state.teams.includes(body.team) ? [{ type: "Left", data: body }] : []),
    },
  },
  events: {
    Registered: { schema: { name: label }, evolve: (state, { name }) => ({ ...state, name }) },
    Joined: { schema: { team: slug, name: label }, evolve: (state, { team }) => ({ ...state, teams: [...state.teams, team] }) },
    Left: { schema: { team: slug }, evolve: (state, { team }) => ({ ...state, teams: state.teams.filter((each) => each !== team) }) },
  },
  erase: (state, { id }) => state.teams.map((team) => ({ send: "team", id: mainId(team), command: "Remove", body: { person: id } })),
});
