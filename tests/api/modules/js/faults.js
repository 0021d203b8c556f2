// An aggregate with a command for each way to fail. Comments mark the lines that the errors must name.

const counted = { type: "Counted" };
const recurse = (depth) => recurse(depth + 1) + 1; // line: Recurse

const decisions = {
  Count: () => [counted],
  Throw() {
    throw new RangeError("out of seats"); // line: Throw
  },
  Dereference: (state) => state.missing.field, // line: Dereference
  // QuickJS locates an interrupt at the start of its function.
  Loop() { // line: Loop
    for (let turns = 0; ; turns++);
  },
  CatchAndLoop() {
    for (;;) {
      try {
        decisions.Loop();
      } catch {
        // Catching the interrupt must not defeat the CPU limit.
      }
    }
  },
  Sort() {
    const numbers = Float64Array.from({ length: 200_000 }, (_, index) => Math.sin(index));
    for (;;) numbers.slice().sort();
  },
  Backtrack: () => /^(a+)+$/.test(`${"a".repeat(60)}b`),
  Allocate: () => new Uint8Array(2 ** 30), // line: Allocate
  Hoard() {
    const hoard = [];
    for (;;) hoard.push(new Uint8Array(2 ** 20));
  },
  Recurse: () => recurse(0),
  Random: () => Math.random(), // line: Random
  Mutate(state) {
    state.log.push("changed"); // line: Mutate
  },
  Nothing() {},
  Promise: () => Promise.resolve([counted]),
  UnknownEvent: () => [{ type: "Unheard" }],
  UnknownKey: () => [{ ...counted, payload: {} }],
  EventViolation: () => [{ type: "Sized", data: { size: "large" } }],
  UnknownRejection: () => ({ rejection: "unheard" }),
  RejectionViolation: () => ({ rejection: "too-big", size: "large" }),
  EventNaN: () => [{ type: "Sized", data: { size: Number.NaN } }],
  EventUnsafe: () => [{ type: "Sized", data: { size: 2 ** 53 } }],
};

const evolutions = {
  EvolveThrow() {
    throw new Error("no next state"); // line: EvolveThrow
  },
  EvolveNow: () => Date.now(), // line: EvolveNow
  EvolveNewDate: () => new Date(), // line: EvolveNewDate
  EvolveNothing() {},
  StateMap: (state) => ({ ...state, seen: new Map() }),
  StateDate: (state) => ({ ...state, seen: new Date(0) }),
  StateUnsafe: (state) => ({ ...state, count: -(2 ** 53) }),
};

const effects = {
  EffectsThrow() {
    throw new Error("no effects"); // line: EffectsThrow
  },
  UnknownEffect: () => [{ fetch: "charge" }],
  UnknownTarget: () => [{ send: "unheard", id: "a", command: "Count" }],
  InvalidTargetId: () => [{ send: "faulty", id: "a b", command: "Count" }],
  UnknownCommand: () => [{ timer: "soon", at: 0, command: "Unheard" }],
  InvalidBody: () => [{ send: "account", id: "a", command: "Deposit", body: { amount_cents: "1" } }],
  UnknownReply: () => [{ claim: "names", value: "a", done: { command: "Unheard" } }],
  InvalidTime: () => [{ timer: "soon", at: "tomorrow", command: "Count" }],
};

const sized = { type: "object", properties: { size: { type: "integer" } } };
const deposit = { type: "object", properties: { amount_cents: { type: "integer", format: "int64" } }, required: ["amount_cents"], additionalProperties: false };
const commands = {};
const events = {
  Counted: { evolve: (state) => ({ count: state.count + 1, log: [...state.log, "counted"], dropped: undefined }) },
  Sized: { schema: sized, evolve: (state) => state },
};
for (const [name, decide] of Object.entries(decisions)) commands[name] = { decide };
for (const [name, evolve] of Object.entries(evolutions)) events[name] = { evolve };
for (const [name, declare] of Object.entries(effects)) events[name] = { evolve: (state) => state, effects: declare };
// The first event is valid, but must be discarded too.
for (const name in { ...evolutions, ...effects }) commands[name] = { decide: () => [counted, { type: name }] };

export default {
  api: 3,
  aggregates: {
    faulty: { initial: { count: 0, log: [] }, justifications: { operator: 1_000_000 }, rejections: { "too-big": sized }, commands, events },
  },
  claims: ["names"],
  imports: [{ module: "rust", kind: "command", subject: "account", member: "Deposit", forms: [{ schema: deposit }] }],
};
