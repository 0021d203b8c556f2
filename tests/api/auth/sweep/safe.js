// The application of `harness::sweep`. Every function throws for the aggregates that name it in `fails`.

const text = { type: "string" };
const anything = { type: "object" };
const object = (properties) => ({ type: "object", properties, required: Object.keys(properties) });
const filling = object({ secret: text, fails: text });

// The second deployment sets this, which breaks stored events.
const isRevised = false;

function check({ secret, fails }, name) {
  if (fails === name) throw new Error(`cannot handle ${secret.toUpperCase()}`);
}

const checked = (name, result) => (state, ...rest) => (check(state, name), result(state, ...rest));
const pay = (id) => ({ send: "purse", id, command: "Touch", body: {} });

function effects(state) {
  const { secret, fails } = state;
  if (fails === "timer") return [{ timer: "later", at: 4e12, command: "Note", body: { text: "1", secret } }];
  if (fails === "timer-body") return [{ timer: "later", at: 4e12, command: "Note", body: { text: secret.toUpperCase() } }];
  if (fails === "request" || fails === "response") return [{ call: "notify", body: state }];
  return [];
}

const safe = {
  justifications: { operator: 1_000_000 },
  unique: { word: (state, id) => (state.isTouched && check(state, "unique"), state.fails === "nothing" ? id : null) },
  erase: checked("erase", ({ fails }) => (fails === "gone" ? [] : { rejection: "in use" })),
  commands: {
    Fill: { schema: filling, decide: (state, data) => (state.secret ? [] : [{ type: "Filled", data }]) },
    Touch: { schema: anything, decide: checked("decide", ({ secret }) => (secret ? [{ type: "Touched" }] : [])) },
    Note: { schema: { ...object({ text: { type: "string", pattern: "^[0-9]+$" } }), additionalProperties: true }, decide: () => [] },
  },
  events: {
    Filled: {
      schema: filling,
      evolve: (_state, data) => (isRevised && check(data, "replay"), data),
      effects: (state) => (state.fails === "timer-body" ? [] : effects(state)),
      ...(isRevised && { version: 2, upcast: { 1: checked("upcast", (data) => data) } }),
    },
    Touched: {
      evolve: checked("evolve", (state) => ({ ...state, isTouched: true })),
      effects: checked("effects", (state) => (state.fails === "timer-body" ? effects(state) : [])),
    },
  },
};

const rowsOf = (type) => ({ from: type, key: "id", columns: { id: "text" }, row: checked("row", (_state, { id }) => ({ id })) });
const publish = { Filled: checked("publish", () => ({ type: "filled", data: {} })) };

export default {
  api: 3,
  aggregates: {
    vault: { ...safe, present: checked("present", () => ({ isLocked: true })), presented: {} },
    purse: safe,
    // It holds no secret, and its effects fail at those who do.
    payer: {
      justifications: { operator: 1_000_000 },
      rejections: ["refused"],
      commands: {
        Touch: { schema: anything, decide: (_state, _body, { sequence }) => (sequence ? [] : [{ type: "Touched" }]) },
        Refuse: { internal: true, decide: () => ({ rejection: "refused" }) },
      },
      events: {
        Touched: {
          evolve: (state) => state,
          effects: () => [
            pay("globex:decide"),
            pay("globex:replay"),
            { send: "vault", id: "acme:decide", command: "Touch", body: {} },
            { transaction: "Inspect", body: { kind: "vault", id: "acme:built" } },
            { transaction: "Inspect", body: { kind: "purse", id: "globex:transaction" } },
            { send: "payer", id: "acme:payer", command: "Refuse" },
          ],
        },
      },
    },
  },
  views: {
    vault_rows: rowsOf("vault"),
    purse_rows: rowsOf("purse"),
    vault_demand: { ...rowsOf("vault"), onDemand: true },
    purse_demand: { ...rowsOf("purse"), onDemand: true },
  },
  publications: { fillings: { events: { filled: anything }, on: { vault: publish } } },
  calls: {
    notify: {
      endpoint: "provider",
      schema: anything,
      request: checked("request", () => ({ path: "/notify" })),
      response: (_reply, input) => (check(input, "response"), { output: null }),
    },
  },
  inboxes: {
    letters: { id: ({ id }) => id, map: ({ kind, id }) => [{ transaction: "Inspect", body: { kind, id }, retryable: [] }] },
  },
  transactions: {
    Inspect: {
      schema: object({ kind: text, id: text }),
      participants: ({ kind, id }) => [{ type: kind, id }],
      decide([state], { kind, id }) {
        check(state, "transaction");
        if (state.fails === "stranger") return [pay(state.secret.toUpperCase())];
        if (state.fails === "built") return [{ send: kind, id, command: "Note", body: { text: state.secret.toUpperCase() } }];
        return [{ send: kind, id, command: "Touch", body: {} }];
      },
    },
  },
};
