// Users with a unique e-mail address, and with handles that they claim through effects.

const anything = { type: "object" };
const stores = (type) => ({ schema: anything, decide: (_state, data) => [{ type, data }] });
const setsOff = (effects) => ({ schema: anything, evolve: (state) => ({ ...state, heard: null }), effects });
const release = (value) => ({ release: "handle", value });
const without = (handles, handle) => handles.filter((it) => it !== handle);
const rejected = { command: "Hear", body: {}, field: "heard" };

const user = {
  initial: { email: null, handles: [], keepsHandles: false, note: null, heard: null },
  justifications: { operator: 1_000_000 },
  unique: { email: (state) => state.email },
  commands: {
    Set: { ...stores("Changed"), internal: false },
    Claim: stores("ClaimRequested"),
    Release: stores("Released"),
    Tell: stores("Told"),
    Confirm: { ...stores("Confirmed"), internal: true },
    Hear: { ...stores("Changed"), internal: true },
  },
  events: {
    Changed: { schema: anything, evolve: (state, data) => ({ ...state, ...data }) },
    ClaimRequested: setsOff((_state, { handle }) => [
      { claim: "handle", value: handle, done: { command: "Confirm", body: { handle } }, rejected },
    ]),
    Confirmed: {
      schema: anything,
      evolve: (state, { handle }) => ({ ...state, handles: [...without(state.handles, handle), handle], heard: "accepted" }),
    },
    Released: {
      schema: anything,
      evolve: (state, { handle }) => ({ ...state, handles: without(state.handles, handle) }),
      effects: (_state, { handle }) => [release(handle)],
    },
    Told: setsOff((_state, { id, email }) => [
      { send: "user", id, command: "Set", body: { email }, done: { command: "Hear", body: { heard: "accepted" } }, rejected },
    ]),
  },
  erase: (state) => (state.keepsHandles ? [] : state.handles.map(release)),
};

const signups = {
  id: (body) => body.message,
  map: ({ id, fields }) => [{ send: "user", id, command: "Set", body: fields, retryable: [] }],
};

export default { api: 3, aggregates: { user }, inboxes: { signups }, claims: ["handle"] };
