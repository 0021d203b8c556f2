// Inboxes that make deposits from what they find in a record. Each deposit's reference shows what its inbox saw.

const deposit = (cents, reference) => [{ send: "account", id: "a", command: "Deposit", body: { amount_cents: cents, reference }, retryable: [] }];
const textOf = (bytes) => new TextDecoder().decode(bytes);

export default {
  api: 3,
  inboxes: {
    csv: {
      decode({ value }) {
        const [id, cents] = textOf(value).split(",");
        if (id === "heartbeat") return undefined;
        if (cents === undefined) throw new Error(`no amount for ${id}`);
        return { id, cents: Number(cents) };
      },
      id: (body) => body.id || undefined,
      map: (body, headers) => deposit(body.cents, headers["content-type"]),
    },
    record: {
      decode: ({ key, value, headers, topic, partition, offset, time }) =>
        [key && textOf(key), value?.length, headers.map(([name, it]) => `${name}=${it && [...it]}`), topic, partition, offset, time > 1e12].join("|"),
      map: (seen) => deposit(1, seen),
    },
    wrapped: {
      decode: ({ value }) => JSON.parse(textOf(value.subarray(5))),
      map: ({ data }) => deposit(data.amount_cents),
    },
  },
};
