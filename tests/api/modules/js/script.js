// An aggregate whose commands specify the data to store and the effects to trigger.

const anything = { type: "object" };
const note = { type: "object", properties: { text: { type: "string" }, code: { type: "string" } }, required: ["text"] };
const stores = (type, schema = anything) => ({ schema, decide: (_state, data) => [{ type, data }] });
const unchanged = { schema: anything, evolve: (state) => state };

/** Commands give times as milliseconds from now. */
function fromNow(effect, now) {
  if (typeof effect.at === "number") return { ...effect, at: now + effect.at };
  return typeof effect.eraseAt === "number" ? { eraseAt: now + effect.eraseAt } : effect;
}

export default {
  api: 3,
  aggregates: {
    script: {
      initial: { notes: [], onErase: [] },
      justifications: { operator: 1_000_000, rare: 1 },
      rejections: { refused: anything },
      commands: {
        Run: stores("Ran"),
        Note: stores("Noted", note),
        Reply: { ...stores("Noted", note), internal: true },
        Store: stores("Stored"),
        PlanErasure: stores("ErasurePlanned"),
        Inspect: { decide: (_state, _body, context) => [{ type: "Stored", data: context }] },
        Refuse: { schema: anything, decide: (_state, body) => ({ rejection: "refused", ...body }) },
        Ignore: { decide: () => [] },
      },
      events: {
        Ran: { ...unchanged, effects: (_state, data, context) => data.effects.map((effect) => fromNow(effect, context.now)) },
        Noted: { schema: note, evolve: (state, { text, code }) => ({ ...state, notes: [...state.notes, code ? `${text}:${code}` : text] }) },
        Stored: unchanged,
        ErasurePlanned: { schema: anything, evolve: (state, data) => ({ ...state, onErase: data.outcome }) },
      },
      erase: (state) => state.onErase,
    },
  },
  claims: ["names"],
  exports: "all",
};
