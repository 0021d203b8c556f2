// A cart that charges a card through a call. Its schemas take any reply.

const anything = { type: "object" };
const records = (type) => ({ internal: true, schema: anything, decide: (_state, data) => [{ type, data }] });
const price = { type: "object", properties: { cents: { type: "integer" } }, required: ["cents"] };

export default {
  api: 3,
  calls: {
    charge: {
      endpoint: "payments",
      schema: price,
      request: ({ cents }) => ({ method: "POST", path: "/charges", form: { amount: cents, metadata: { shop: "A & B" } } }),
      response: ({ status, json }) =>
        status === 402 ? { rejection: "card-declined" } : status < 300 ? { output: json.id } : { retry: `status ${status}` },
    },
  },
  aggregates: {
    cart: {
      commands: {
        CheckOut: { schema: price, decide: (state, data) => (state.isClosed ? [] : [{ type: "CheckedOut", data }]) },
        Confirm: records("Paid"),
        Decline: records("Declined"),
      },
      events: {
        CheckedOut: {
          schema: price,
          evolve: () => ({ isClosed: true }),
          effects: (_state, { cents }) => [
            { call: "charge", body: { cents }, done: { command: "Confirm", field: "receipt" }, rejected: { command: "Decline", field: "reason" } },
          ],
        },
        Paid: { schema: anything, evolve: (state) => state },
        Declined: { schema: anything, evolve: () => ({ isClosed: false }) },
      },
    },
  },
};
