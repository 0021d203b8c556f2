// The module that needs format 6: `api: 3` in its short forms, and an inbox with `decode`.

const weight = { type: "object", properties: { grams: { type: "integer" } }, required: ["grams"] };

const parcel = {
  state: {
    type: "object",
    properties: { totalGrams: { type: "integer", default: 0 }, isSealed: { type: "boolean", default: false } },
    required: ["totalGrams", "isSealed"],
  },
  justifications: { operator: 1000 },
  rejections: ["sealed"],
  commands: {
    Pack: { schema: weight, decide: (state, data) => (state.isSealed ? { rejection: "sealed" } : [{ type: "Packed", data }]) },
    Seal: { decide: () => [{ type: "Sealed" }] },
  },
  events: {
    Packed: { schema: weight, evolve: (state, { grams }) => ({ ...state, totalGrams: state.totalGrams + grams }) },
    Sealed: { evolve: (state) => ({ ...state, isSealed: true }) },
  },
};

export default {
  api: 3,
  aggregates: { parcel },
  views: { parcels: { from: "parcel" } },
  inboxes: {
    scales: {
      // A record is a line such as `"open,250"`.
      decode({ value }) {
        const [id, grams] = new TextDecoder().decode(value).replaceAll('"', "").split(",");
        return { id, grams: Number(grams) };
      },
      map: ({ id, grams }) => [{ send: "parcel", id, command: "Pack", body: { grams } }],
    },
  },
};
