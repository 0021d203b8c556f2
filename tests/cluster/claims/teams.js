// The module of docs/security/teams.md without its imports, so that it deploys unbundled.

const fields = (name) => ({ type: "object", properties: { [name]: { type: "string" } }, required: [name] });
const person = fields("person");

export default {
  api: 3,
  aggregates: {
    team: {
      initial: { members: [] },
      rejections: ["taken"],
      commands: {
        Found: {
          decide: (_state, _body, { sequence, principal }) =>
            sequence > 0 ? { rejection: "taken" } : [{ type: "Added", data: { person: principal } }],
        },
        Add: { schema: person, decide: (_state, data) => [{ type: "Added", data }] },
        Remove: { schema: person, decide: (_state, data) => [{ type: "Removed", data }] },
      },
      events: {
        Added: { schema: person, evolve: ({ members }, data) => ({ members: [...members, data.person] }) },
        Removed: { schema: person, evolve: ({ members }, data) => ({ members: members.filter((it) => it !== data.person) }) },
      },
    },
    document: {
      initial: { text: "" },
      commands: { Write: { schema: fields("text"), decide: (_state, data) => [{ type: "Written", data }] } },
      events: { Written: { schema: fields("text"), evolve: (_state, data) => data } },
    },
  },
  views: {
    teams: { from: "team", store: "access", columns: { members: "list" } },
    documents: { from: "document", columns: { text: "text" } },
  },
};
