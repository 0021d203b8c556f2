// An aggregate whose command does what its body says, and a transaction that sends whichever commands it is given.

const anything = { type: "object" };
const json = { input: () => anything, output: () => anything };

function validate(value) {
  if (value.amount === "throws") throw new Error("the schema has failed");
  if (value.amount === "loops") for (;;);
  return Number.isInteger(value.amount) ? { value } : { issues: [{ message: "no integer", path: ["amount"] }] };
}

const amount = { "~standard": { version: 1, vendor: "test", validate, jsonSchema: json } };

/** Lets `evolve` tell a new event from a replayed one. */
let isNew = false;

function act(how) {
  if (how === "throw") throw new Error("it has failed");
  if (how === "loop") for (;;);
  if (how === "allocate") return new ArrayBuffer(1 << 30);
}

export default {
  api: 3,
  aggregates: {
    box: {
      initial: { total: 0, padding: "" },
      justifications: { operator: 1_000_000 },
      rejections: { refused: anything },
      commands: {
        Do: {
          schema: amount,
          decide({ total }, body, { id, sequence }) {
            act(body.how);
            isNew = true;
            if (body.how === "reject") return { rejection: "refused", total };
            const event = { type: "Done", data: { ...body, saw: [total, id, sequence] } };
            return { none: [], twice: [event, event] }[body.how] ?? [event];
          },
        },
      },
      events: {
        Done: {
          schema: anything,
          evolve(state, data) {
            if (data.inReplay && !isNew) act(data.inReplay);
            isNew = false;
            return { ...state, total: state.total + data.amount };
          },
          effects: (_state, { later }, { now }) => (later ? [{ timer: "later", at: now + 1e9, command: "Do", body: later }] : []),
        },
      },
    },
  },
  transactions: {
    Send: {
      schema: anything,
      participants: ({ commands }) => commands.map(({ id }) => ({ type: "box", id })),
      decide(states, { commands, how }, { sequences }) {
        act(how);
        states.reverse();
        sequences.fill(99);
        return commands.map(({ id, body }) => ({ send: "box", id, command: "Do", body }));
      },
    },
  },
  views: { boxes: { from: "box", key: "id", columns: { id: "text", total: "integer" } } },
};
