// The ledger's inboxes without `decode`: `events` takes CloudEvents, and `plain` takes any JSON.

/** @type {(id: string, amount_cents: number) => object[]} */
const deposit = (id, amount_cents) => [{ send: "account", id, command: "Deposit", body: { amount_cents } }];

export default {
  api: 3,
  inboxes: {
    events: {
      map({ type, id, subject, data }) {
        if (type === "pinged") return deposit(subject, Number(id));
        return type === "paid" ? deposit(data.account, data.cents) : [];
      },
    },
    plain: {
      id: (body) => body.id,
      map(body, headers) {
        const payment = body.data ?? body;
        if (payment.has_binary_key && "phalanx-key" in headers) throw new Error("a binary key was passed as text");
        if ("binary" in headers) throw new Error("a binary header was passed as text");
        return payment.type === "paid" ? deposit(payment.account, payment.cents) : [];
      },
    },
  },
};
