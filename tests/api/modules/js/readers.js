// Views and publications of types defined elsewhere: `script` in `script.js`, and `account` in Rust.

const anything = { type: "object" };

function store(data, _meta, rows) {
  if (data.fail) throw new Error("the handler gives up"); // line: view
  if (data.put) rows.put(data.put);
  if (data.copy) rows.put({ ...rows.get(data.copy), id: data.to });
  if (data.remove) rows.delete(data.remove);
  for (let key = 0; key < (data.reads ?? 0); key++) rows.get(`absent-${key}`);
}

/** Catches the exception that `rows.get` throws until the row is loaded. */
function count(_data, meta, rows) {
  let before;
  try {
    before = rows.get(meta.id)?.notes ?? 0;
  } catch {
    before = -1000;
  }
  rows.put({ id: meta.id, notes: before + 1, sequence: meta.sequence, time: meta.time });
}

function announce({ text }, meta, state) {
  if (text === "private") return null;
  if (text === "throw") throw new Error("the mapping gives up"); // line: publication
  if (text === "invalid") return { type: "script.noted", data: { notes: "many" } };
  if (text === "forgotten") return undefined;
  return { type: "script.noted", data: { script: meta.id, notes: state.notes } };
}

export default {
  api: 3,
  views: {
    things: {
      key: "id",
      columns: {
        id: "text",
        name: { type: "text", searchable: true },
        amount: "integer",
        is_new: "boolean",
        seen: "time",
        ratio: "float",
        tags: "list",
        extra: "json",
        remark: { type: "text", nullable: true },
        secret: { type: "text", hidden: true },
      },
      indexes: [["amount"], ["is_new", "ratio"]],
      keepsErased: true,
      on: { script: { Stored: store } },
    },
    note_counts: {
      key: "id",
      columns: { id: "text", notes: "integer", sequence: "integer", time: "time" },
      on: { script: { Noted: count } },
      onErased: { script: (meta, rows) => rows.delete(meta.id) },
    },
    deposits: {
      key: "cents",
      columns: { cents: "integer", account: "text" },
      keepsErased: true,
      on: { account: { MoneyDeposited: (data, meta, rows) => rows.put({ cents: data.amount_cents, account: meta.id }) } },
    },
  },
  publications: {
    notes: {
      withState: true,
      events: {
        "script.noted": { type: "object", properties: { notes: { type: "array" } } },
        "script.erased": anything,
        "balance.changed": anything,
      },
      on: {
        script: { Noted: announce },
        account: { MoneyDeposited: (_data, _meta, state) => ({ type: "balance.changed", data: { cents: state.balance_cents } }) },
      },
      onErased: { script: (meta) => ({ type: "script.erased", data: { script: meta.id } }) },
    },
  },
  imports: [
    { module: "script", kind: "event", subject: "script", member: "Stored", forms: [{ version: 1, schema: {} }] },
    { module: "script", kind: "event", subject: "script", member: "Noted", forms: [{ version: 1, schema: {} }] },
    { module: "script", kind: "state", subject: "script", forms: [{ schema: {} }] },
    { module: "rust", kind: "event", subject: "account", member: "MoneyDeposited", forms: [{ version: 2, schema: {} }] },
    { module: "rust", kind: "state", subject: "account", forms: [{ schema: {} }] },
  ],
};
