// A person's id is their principal. Only this aggregate stores their name, so erasing it removes the name everywhere.

import { defineAggregate } from "phalanx-sdk";
import { z } from "zod";
import { mainId } from "./ids.js";
import { label, nothing, oneTeam } from "./schemas.js";

const named = z.object({ name: label });

export const person = defineAggregate({
  initial: { name: "", teams: [] as string[] },
  rejections: { "already-registered": nothing, "not-registered": nothing },
  commands: {
    Register: {
      schema: named,
      decide: (state, body) => (state.name ? { rejection: "already-registered", detail: "you are registered already" } : [{ type: "Registered", data: body }]),
    },
    Join: {
      internal: true,
      schema: oneTeam,
      decide: ({ name }, { team }) => (name ? [{ type: "Joined", data: { team, name } }] : { rejection: "not-registered" }),
    },
    Leave: {
      internal: true,
      schema: oneTeam,
      decide: (state, body) => (state.teams.includes(body.team) ? [{ type: "Left", data: body }] : []),
    },
  },
  events: {
    Registered: { schema: named, evolve: (state, { name }) => ({ ...state, name }) },
    Joined: { schema: oneTeam.extend(named.shape), evolve: (state, { team }) => ({ ...state, teams: [...state.teams, team] }) },
    Left: { schema: oneTeam, evolve: (state, { team }) => ({ ...state, teams: state.teams.filter((each) => each !== team) }) },
  },
  erase: (state, { id }) => state.teams.map((team) => ({ send: "team", id: mainId(team), command: "Remove", body: { person: id } })),
});
