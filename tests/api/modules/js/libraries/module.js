// Runs one of the cases or refusals in a command.

import { DateTime } from "luxon";

import { cases, refusals } from "./cases.js";

const schema = { type: "object" };
const refuse = (name, hook) => (refusals[name]?.[0] === hook ? refusals[name][1]() : null);
const decide = (_state, { name }, { now }) => [{ type: "Ran", data: { name, now, value: cases[name]?.() ?? refuse(name, "decide") } }];

export default {
  api: 3,
  // This needs the globals at load time.
  description: DateTime.fromISO("2020-01-01", { zone: "Asia/Tokyo" }).toISO(),
  aggregates: {
    lab: {
      commands: { Run: { schema, decide } },
      events: { Ran: { schema, evolve: (state, { name }) => (refuse(name, "evolve"), state) } },
    },
  },
};
