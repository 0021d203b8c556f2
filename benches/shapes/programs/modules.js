// The modules of the shapes. Each exported function makes one, and the runner appends the default export.

const text = { type: "string" };
const integer = { type: "integer" };
const justifications = { operator: 1_000_000 };

/** @param {Record<string, object>} properties */
const fields = (properties) => ({ type: "object", properties, required: Object.keys(properties) });

/** @type {<T>(length: number, make: (index: number) => T) => T[]} */
const times = (length, make) => Array.from({ length }, (_, index) => make(index));

/**
 * An aggregate whose commands each store their body as one event.
 * @param {object} initial
 * @param {Record<string, [event: string, properties: Record<string, object>, evolve: Function, effects?: Function]>} steps
 */
function aggregate(initial, steps) {
  const commands = {};
  const events = {};
  for (const [name, [type, properties, evolve, effects]] of Object.entries(steps)) {
    const schema = fields(properties);
    commands[name] = { schema, internal: false, decide: (_state, data) => [{ type, data }] };
    events[type] = { schema, evolve, ...(effects && { effects }) };
  }
  return { initial, justifications, commands, events };
}

/**
 * A chat room, whose posts of 80 bytes are in a list, and whose seats are in a map.
 * @param {{name: string, views?: number, present?: boolean, unique?: boolean, publish?: boolean, added?: boolean}} options
 */
export function room({ name, views = 0, present, unique, publish, added }) {
  const post = (number) => ({ by: "ada", text: String(number).padStart(58, "-") });
  const type = aggregate(
    { title: "", messages: [], seats: {}, ...(added && { topic: "" }) },
    {
      Post: ["Posted", { number: integer }, (state, { number }) => ({ ...state, messages: [...state.messages, post(number)] })],
      PostMany: ["PostedMany", { count: integer }, (state, { count }) => ({ ...state, messages: state.messages.concat(times(count, post)) })],
      Book: ["Booked", { number: integer }, (state, { number }) => ({ ...state, seats: { ...state.seats, [`s${number}`]: post(number) } })],
      BookMany: ["BookedMany", { count: integer }, (state, { count }) => ({ ...state, seats: Object.fromEntries(times(count, (n) => [`t${n}`, post(n)])) })],
      Rename: ["Renamed", { title: text }, (state, { title }) => ({ ...state, title })],
      Clear: ["Cleared", {}, (state) => ({ ...state, messages: [] })],
    },
  );
  const summary = (state) => ({ title: state.title, posts: state.messages.length });
  const presented = fields({ title: text, posts: integer });
  const view = { from: name, columns: { posts: "integer" }, row: (state) => ({ posts: state.messages.length }) };
  const renamed = (_data, _meta, state) => ({ type: "renamed", data: summary(state) });
  const retitle = {
    schema: fields({ title: text }),
    participants: () => [{ type: name, id: "r" }],
    decide: (_states, body) => [{ send: name, id: "r", command: "Rename", body }],
  };
  return {
    api: 3,
    aggregates: { [name]: { ...type, ...(present && { present: summary, presented }), ...(unique && { unique: { title: (state) => state.title } }) } },
    views: Object.fromEntries(times(views, (n) => [`${name}_${n}`, view])),
    transactions: { [`Retitle${name.replaceAll("_", "")}`]: retitle },
    publications: publish ? { [name]: { withState: true, events: { renamed: presented }, on: { [name]: { Renamed: renamed } } } } : {},
  };
}

/**
 * What the shapes use of the samples in Rust, under the same names; and a call and a counter besides.
 * @param {{stateVersion?: number}} options
 */
export function bank({ stateVersion = 1 }) {
  const amount = { amount_cents: integer };
  const route = { from: text, to: text, ...amount };
  const add = (sign) => (state, data) => ({ ...state, balance_cents: state.balance_cents + sign * data.amount_cents });
  const move = ({ from, to, amount_cents }) => [
    { send: "account", id: from, command: "Withdraw", body: { amount_cents } },
    { send: "account", id: to, command: "Deposit", body: { amount_cents } },
  ];
  const account = aggregate(
    { owner: "", currency: "", balance_cents: 0 },
    {
      OpenAccount: ["AccountOpened", { owner: text, currency: text }, (state, data) => ({ ...state, ...data })],
      Deposit: ["MoneyDeposited", amount, add(1)],
      Withdraw: ["MoneyWithdrawn", amount, add(-1)],
      CloseAccount: ["AccountClosed", {}, (state) => state],
    },
  );
  const charge = (_state, _data, { id }) => [{ call: "charge", body: { id }, done: { command: "Count" } }];
  const counter = aggregate({ count: 0 }, { Count: ["Counted", {}, ({ count }) => ({ count: count + 1 })], Charge: ["Charged", {}, (state) => state, charge] });
  const received = (data, meta, { balance_cents }) => ({ type: "payment.received", data: { account: meta.id, ...data, balance_cents } });
  return {
    api: 3,
    aggregates: {
      account: { ...account, stateVersion, erase: () => [] },
      transfer: aggregate({}, { StartTransfer: ["TransferStarted", route, (state) => state, (_state, data) => move(data)] }),
      counter,
    },
    transactions: {
      MoveMoney: { schema: fields(route), participants: ({ from, to }) => [from, to].map((id) => ({ type: "account", id })), decide: (_states, body) => move(body) },
    },
    views: {
      accounts: { from: "account", columns: { owner: "text", currency: "text", balance_cents: "integer" }, indexes: [["owner"], ["balance_cents"]] },
    },
    publications: {
      payments: { withState: true, events: { "payment.received": fields({ account: text, ...amount, balance_cents: integer }) }, on: { account: { MoneyDeposited: received } } },
    },
    inboxes: {
      payments: { map: ({ data }) => [{ send: "account", id: data.account, command: "Deposit", body: { amount_cents: data.amount_cents } }] },
      tally: { map: () => [{ send: "counter", id: "tally", command: "Count" }] },
    },
    calls: { charge: { endpoint: "receiver", schema: fields({ id: text }), request: (json) => ({ path: "/", json }), response: () => ({ output: true }) } },
  };
}

/**
 * A large view, of which one event makes up to 100 rows. An owner has 100 rows, and half of all rows are open.
 * @param {{rows: number, texts?: boolean}} options With `texts`, rows have words, tags and a link too.
 */
export function sales({ rows, texts }) {
  const key = (n) => `s${(Math.imul(n, 0x9e3779b1) >>> 0).toString(16)}`;
  const owners = Math.ceil(rows / 100);
  function Added({ first, count }, _meta, table) {
    for (let n = first; n < first + count; n++) {
      const owner = `u${n % owners}`;
      const row = { id: key(n), owner, status: Math.floor(n / owners) % 2 ? "paid" : "open", cents: (n * 7919) % 100_003 };
      table.put(texts ? { ...row, title: `sale to ${owner}`, tags: [owner, "all"], next: key((n + 1) % rows) } : row);
    }
  }
  const columns = { id: "text", owner: "text", status: "text", cents: "integer" };
  const view = { key: "id", columns, indexes: [["owner"], ["status"], ["cents"]], on: { till: { Added } } };
  const more = {
    columns: { ...columns, title: { type: "text", searchable: true }, tags: "list", next: "text" },
    links: { following: { column: "next", view: "sales" } },
  };
  return {
    api: 3,
    aggregates: { till: aggregate({}, { Add: ["Added", { first: integer, count: integer }, (state) => state] }) },
    views: { sales: { ...view, ...(texts && more) } },
  };
}
