// The ledger's inbox with `decode`. A payment repeats its record's key and odd headers, so a changed byte parks it.

const REGISTRY_PREFIX_BYTES = 5;
/** @type {(bytes: Uint8Array) => string} */
const text = (bytes) => String.fromCharCode(...bytes);
/** @type {(a: Uint8Array | null, b: number[] | null) => boolean} */
const same = (a, b) => JSON.stringify(a && [...a]) === JSON.stringify(b);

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
    decoded: {
      decode({ key, value, headers }) {
        const header = (name) => headers.find((it) => it[0].replace("ce_", "ce-") === name)?.[1];
        if (!value?.length) {
          if (!header("ce-id")) return undefined;
          const id = text(header("ce-id"));
          return { id, type: text(header("ce-type")).replace("pinged", "paid"), account: text(header("ce-subject")), cents: Number(id) };
        }
        const body = JSON.parse(text(value[0] === 0 ? value.slice(REGISTRY_PREFIX_BYTES) : value));
        const payment = body.data ?? body;
        if (!same(key, payment.key)) throw new Error("the key has changed");
        if (!payment.headers.every(([name, bytes]) => same(header(name), bytes))) throw new Error("a header has changed");
        return payment;
      },
      id: (payment) => payment.id,
      map: (payment) => (payment.type === "paid" ? deposit(payment) : []),
    },
  },
};
