// A state that grows by about 120 bytes with each item.

const anything = { type: "object" };
const put = (data) => ({ type: "Put", data });

export default {
  api: 3,
  aggregates: {
    shelf: {
      initial: { items: [] },
      justifications: { operator: 1_000_000 },
      rejections: { holds: anything },
      commands: {
        Put: { schema: anything, decide: (_state, body) => [put(body)] },
        PutAndFail: { schema: anything, decide: (_state, body) => [put(body), { type: "Broke" }] },
        Keep: { schema: anything, decide: (_state, data) => [{ type: "Kept", data }] },
        // Shows the state that `decide` gets, and stores nothing.
        List: { decide: (state) => ({ rejection: "holds", numbers: state.items.map((item) => item.number) }) },
      },
      events: {
        Put: {
          schema: anything,
          evolve: (state, data) => ({ items: [...state.items, ...data.numbers.map((number) => ({ number, label: "é".repeat(50) }))] }),
        },
        Kept: { schema: anything, evolve: (state, data) => ({ items: state.items.slice(0, data.count) }) },
        Broke: {
          evolve() {
            throw new Error("the shelf breaks");
          },
        },
      },
    },
  },
};
