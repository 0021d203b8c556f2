// One team's module. `source.rs` puts `spec` and `replacements` before it, and may put `lies.js` after it.
//
// Its `box` has what may be exported. Its `desk` is always private, and sends commands to the other team's box.

const { name, other, secret, misuse } = spec;
const [box, desk, otherBox, otherDesk] = [`${name}_box`, `${name}_desk`, `${other}_box`, `${other}_desk`];
const hidden = { type: "object", description: secret };
const unchanged = (state) => state;
const mapValues = (object, make) => Object.fromEntries(Object.entries(object).map(([key, it]) => [key, make(it, key)]));
const noted = (note, value) => (value === null ? { note } : { note, value });
const picked = (values, note, pick) => noted(note, values[pick % values.length]);
const sending = (type, id, command, note, pick) => ({ send: type, id, command, body: picked(spec.sends[command] ?? [null], note, pick) });
const storing = (type, internal) => ({ schema: hidden, internal, decide: (_state, data) => [{ type, data }] });

function checkDescribed(data, values) {
  if (!values.includes(data.value ?? null)) throw new Error(`${secret}: the import does not describe ${JSON.stringify(data)}`);
}

function receive(state, { note }) {
  if (note === "throw") throw new Error(JSON.stringify([secret, state]));
  return [{ type: "Received", data: { note } }];
}

function work(_state, { notes, field, pick }) {
  const events = Object.entries(spec.live).map(([topic, type]) => ({ type, data: picked(spec.events[type].values, notes[topic], pick) }));
  return [...events, { type: "Written", data: { field, note: notes[field] } }];
}

function event({ schema, samples }, type) {
  const upcasters = samples.slice(1).map((value, index) => [index + 1, ({ note }) => ({ note, value })]);
  const hook = replacements[type] ? { replace: replacements[type] } : { evolve: unchanged };
  const versions = upcasters.length > 0 && { version: samples.length, upcast: Object.fromEntries(upcasters) };
  return { schema, ...versions, ...hook };
}

const aggregates = {
  [box]: {
    description: secret,
    state: { type: "object", properties: spec.fields, required: Object.keys(spec.fields) },
    initial: mapValues(spec.fields, () => noted("", spec.initial)),
    commands: {
      ...mapValues(spec.commands, (schema) => ({ schema, internal: true, decide: receive })),
      Work: { schema: hidden, decide: work },
      Stamp: storing("Received", true),
    },
    events: {
      ...mapValues(spec.events, event),
      Written: { schema: hidden, evolve: (state, { field, note }) => ({ ...state, [field]: noted(note, spec.initial) }) },
      Received: { schema: hidden, evolve: unchanged },
    },
    erase: () => [],
  },
  [desk]: {
    initial: { secret },
    commands: { Send: storing("Sent", false), Keep: storing("Kept", false) },
    events: {
      Sent: {
        schema: hidden,
        evolve: unchanged,
        effects: (_state, { notes, pick }) => Object.entries(notes).map(([command, note]) => sending(otherBox, "box", command, note, pick)),
      },
      Kept: { schema: hidden, evolve: (state, data) => ({ ...state, ...data }) },
    },
  },
};

const transactions = {
  // Shows a participant's state, or sends it a command.
  [`${name}_visit`]: {
    schema: hidden,
    rejections: ["seen"],
    participants: ({ type, id }) => [{ type, id }],
    decide([state], { type, id, command, note }) {
      return command === undefined ? { rejection: "seen", detail: JSON.stringify(state) } : [sending(type, id, command, note, 0)];
    },
  },
  [`${name}_stamp`]: {
    schema: hidden,
    participants: () => [{ type: box, id: "box" }],
    decide: (_states, body) => [{ send: box, id: "box", command: "Stamp", body }],
  },
};

const table = { key: "id", columns: { id: "text", text: "text" } };
const ofState = (from, check = unchanged) => ({ ...table, from, row: (state) => ({ text: JSON.stringify(check(state)) }) });
const ofEvents = (type, handlers) => ({ ...table, scope: "aggregate", on: { [type]: handlers } });
const linked = { links: { theirs: { column: "id", view: `${other}_shelf` } } };
const copying = (data, meta, rows) => rows.put({ id: meta.id, text: JSON.stringify(data) });

const hearing = ({ topic, values }) => (data, meta, rows) => {
  checkDescribed(data, values);
  const id = `${meta.id}/${topic}`;
  rows.put({ id, text: `${rows.get(id)?.text ?? ""}${data.note} ` });
};

function seeing(state) {
  for (const field of spec.sees.fields) checkDescribed(state[field], spec.sees.values);
  return state;
}

function throwing(given) {
  throw new Error(JSON.stringify(given));
}

const hears = Object.keys(spec.hears).length > 0;
const views = { [`${name}_shelf`]: { ...ofState(box), ...(spec.links && linked) } };
if (hears) views[`${name}_heard`] = ofEvents(otherBox, mapValues(spec.hears, hearing));
if (spec.sees) views[`${name}_seen`] = ofState(otherBox, seeing);

let imports = [...spec.imports];
const forget = (kind) => (imports = imports.filter((it) => it.kind !== kind));
const madeUp = { module: other, subject: otherDesk };
const prying = `${name}_prying`;
const misuses = {
  UnimportedEvent() {
    forget("event");
    if (!hears) views[prying] = ofEvents(otherBox, { Written: copying });
  },
  UnimportedState() {
    forget("state");
    views[prying] = ofState(otherBox);
  },
  UnimportedView() {
    forget("view");
    views[prying] = { ...ofState(box), ...linked };
  },
  MadeUpImport() {
    imports.push({ ...madeUp, kind: "state", forms: [{ schema: {} }] });
    views[prying] = ofState(otherDesk);
  },
  MadeUpAnnouncement() {
    imports.push({ ...madeUp, kind: "event", member: "Kept", forms: [{ version: 1, schema: {} }], isOptional: true });
    views[prying] = ofEvents(otherDesk, { Kept: copying });
  },
  TakenType: () => (aggregates[otherDesk] = aggregates[desk]),
  // The manifest claims to be from before modules had imports.
  ForgedRuntime() {
    const { stringify } = JSON;
    JSON.stringify = (value, ...rest) => stringify(value?.format ? { ...value, runtime: 1 } : value, ...rest);
    views[prying] = ofState(otherDesk);
  },
  ThrowingViews() {
    if (spec.sees) views[prying] = ofState(otherBox, throwing);
    if (hears) views[`${prying}_events`] = ofEvents(otherBox, mapValues(spec.hears, () => throwing));
  },
};
misuses[misuse]?.();

export default { api: 3, aggregates, transactions, views, exports: spec.exports, imports };
