// @ts-nocheck
// A module whose only schema refuses a time in the future. The node's tests deploy it too.

const json = () => ({ type: "object" });
const validate = (value) => (value.at <= Date.now() ? { value } : { issues: [{ message: "in the future" }] });
const schema = { "~standard": { version: 1, vendor: "test", jsonSchema: { input: json, output: json }, validate } };
const records = (type) => ({ schema, decide: (_state, data) => [{ type, data }] });

export default {
  api: 3,
  calls: { keep: { endpoint: "archive", schema, request: (body) => ({ json: body }), response: () => ({ output: null }) } },
  transactions: {
    begin: {
      schema,
      participants: () => [{ type: "diary", id: "a" }],
      decide: (_states, body) => [{ send: "diary", id: "a", command: "Begin", body }],
    },
  },
  aggregates: {
    diary: {
      justifications: { operator: 1000 },
      commands: { Begin: records("Begun"), Note: { ...records("Noted"), internal: false } },
      events: {
        Begun: {
          schema,
          evolve: () => ({ notes: 0 }),
          effects: (_state, body, { now }) => [
            { timer: "later", at: now + 1, command: "Note", body },
            { call: "keep", body, done: { command: "Note", body } },
          ],
        },
        Noted: { schema, evolve: ({ notes }) => ({ notes: notes + 1 }) },
      },
    },
  },
};
