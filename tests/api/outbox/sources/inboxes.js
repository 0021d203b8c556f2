// Two inboxes that make deposits: `events` takes CloudEvents, and `plain` takes plain JSON.

const acceptsText = false;
const deposit = (id, body) => ({ send: "account", id, command: "Deposit", body, retryable: ["account-not-open"] });

export default {
  api: 3,
  inboxes: {
    events: {
      map: ({ type, data }) => (type === "payment.received" ? [deposit(data.account, { amount_cents: data.amount_cents })] : []),
    },
    plain: {
      id: (body, headers) => body.id ?? headers["payment-id"],
      map(body, headers) {
        if (body.refuse) return { refuse: body.refuse };
        if (typeof body.cents === "string" && !acceptsText) throw new Error(`the amount is not a number: ${JSON.stringify(body)}`);
        const account = body.account ?? headers["phalanx-key"].split(".").pop();
        return [deposit(account, { amount_cents: Number(body.cents), reference: body.reference })];
      },
    },
  },
};
