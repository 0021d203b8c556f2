// The ledger's inboxes without `decode`: `events` takes CloudEvents, and `plain` takes any JSON.

/** Faulty payments of this round and later ones fail, in the mapping or as a command. The test raises it. */
const ROUND = 0;

/** @type {(payment: {account: string, cents: number, fault?: string, round?: number}) => object[]} */
function deposit({ account, cents, fault, round }) {
  const failing = round >= ROUND && fault;
  if (failing === "Mapping") throw new Error("the mapping has a bug");
  return [{ send: "account", id: account, command: "Deposit", body: { amount_cents: failing ? "text" : cents }, retryable: [] }];
}

export default {
  api: 3,
  inboxes: {
    events: {
      map({ type, id, subject, data }) {
        if (type === "pinged") return deposit({ account: subject, cents: Number(id) });
        return type === "paid" ? deposit(data) : [];
      },
    },
    plain: {
      id: (body) => body.id,
      map(body, headers) {
        const payment = body.data ?? body;
        if (payment.has_binary_key && "phalanx-key" in headers) throw new Error("a binary key was passed as text");
        if ("binary" in headers) throw new Error("a binary header was passed as text");
        return payment.type === "paid" ? deposit(payment) : [];
      },
    },
  },
};
