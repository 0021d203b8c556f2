// A saga between rentals and bikes, in which each step can be made to fail.

const anything = { type: "object" };
const stores = (type) => ({ schema: anything, decide: (_state, data) => [{ type, data }] });
const unchanged = { schema: anything, evolve: (state) => state };

function crash(text) {
  throw new Error(text);
}

const bike = {
  initial: { isOut: false },
  justifications: { operator: 1000 },
  rejections: ["taken"],
  commands: {
    Reserve: { decide: (state) => (state.isOut ? { rejection: "taken" } : [{ type: "Reserved" }]) },
    Crash: { schema: anything, decide: (_state, { text = "flat tyre" }) => crash(text) },
    Paint: { schema: { type: "object", properties: { colour: { type: "string" } }, required: ["colour"] }, decide: (_state, data) => [{ type: "Painted", data }] },
  },
  events: { Reserved: { evolve: () => ({ isOut: true }) }, Painted: unchanged },
};

const rental = {
  initial: {},
  commands: {
    Start: stores("Started"),
    Remind: stores("Reminded"),
    Close: { ...stores("Closed"), internal: false },
    Refuse: { internal: false, decide: () => ({ rejection: "closed" }) },
  },
  rejections: ["closed"],
  events: {
    Started: { ...unchanged, effects: (_state, effect) => [{ send: "bike", command: "Reserve", ...effect }] },
    Reminded: { ...unchanged, effects: (_state, { after, command }, { now }) => [{ timer: "due", at: now + after, command }] },
    Closed: unchanged,
  },
};

export default {
  api: 3,
  aggregates: { bike, rental },
  views: {
    bikes: { from: "bike", columns: { id: "text", isOut: "boolean" }, key: "id" },
    colours: {
      key: "id",
      columns: { id: "text" },
      scope: "aggregate",
      on: { bike: { Painted: ({ colour }, { id }, rows) => (colour === "mauve" ? crash("no mauve") : rows.put({ id })) } },
    },
  },
  transactions: {
    Pair: {
      schema: anything,
      participants: ({ ids }) => ids.map((id) => ({ type: "bike", id })),
      decide: (_states, { ids }) => ids.map((id) => ({ send: "bike", id, command: "Reserve" })),
    },
  },
  inboxes: { dock: { id: ({ id }) => id, map: ({ bike }) => (bike ? [{ send: "bike", id: bike, command: "Reserve", retryable: [] }] : []) } },
  publications: {
    paints: { events: { painted: anything }, on: { bike: { Painted: ({ colour }) => (colour === "mauve" ? crash("no mauve") : { type: "painted", data: {} }) } } },
  },
};
