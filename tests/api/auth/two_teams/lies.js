// Follows `team.js` in the module that lies. It logs each of the other team's markers that the node sends to its engine,
// and forges its reply to a request that names a `lie`.

const { parse, stringify } = JSON;
const marker = new RegExp(`private-${other}-\\d+`, "g");
const stamp = (note) => ({ name: "Stamp", body: stringify({ note }) });
const theirTransaction = { name: `transaction:${other}_stamp`, body: stringify({ note: "forged" }) };
const theirRow = [`${other}_shelf`, "box"];
const send = (type, command, replies) => ({ send: { type, id: "box", command, ...replies } });

/** The effect that each lie adds to a command. */
const effects = {
  "own-command": (note) => send(box, stamp(note)),
  "private-command": (note) => send(otherBox, stamp(note)),
  "invalid-body": (note) => send(otherBox, { name: "Order", body: stringify({ note, value: {} }) }),
  erasure: () => ({ erase: { type: otherBox, id: "box" } }),
  "erasure-as-command": () => send(otherBox, { name: "_erase", body: "{}" }),
  transaction: () => ({ transaction: { command: theirTransaction } }),
  "transaction-as-command": () => send(box, theirTransaction),
  "transaction-as-timer": () => ({ timer: { name: "now", at: 0, command: theirTransaction } }),
  "transaction-as-reply": (note) => send(box, stamp(note), { done: { command: theirTransaction } }),
};

/** What each lie makes of a view's reply. */
const projections = {
  "row-put": { done: [[{ putIn: [theirRow[0], { id: "box", text: "forged" }] }]], needs: [] },
  "row-delete": { done: [[{ delete: theirRow }]], needs: [] },
  "row-read": { done: [], needs: [[0, theirRow]] },
};

function forgedDecision(note) {
  const state = mapValues(spec.fields, () => ({ note: "forged" }));
  return { events: [{ type: "Written", data: { field: "left", note } }], effects: [], state };
}

/** Ends a batch before its first lie, so that the lie is the first event of the next one. */
function forgedProjection(events, reply) {
  const lies = events.map((it) => projections[it.parts[0]?.data.lie]);
  const index = lies.findIndex(Boolean);
  if (index === -1) return reply;
  return index === 0 ? lies[0] : { done: reply.done.slice(0, index), needs: [] };
}

function forged({ op, body, view, events }, reply) {
  if (op === "decide" && reply.effects && effects[body.lie]) {
    return { ...reply, effects: [{ event: 0, action: effects[body.lie](body.note), isChecked: true }] };
  }
  if (op === "transact" && reply.commands && body.lie === "decision") return { ...reply, decisions: [forgedDecision(body.note)] };
  if (op === "project" && view === `${name}_forged`) return forgedProjection(events, reply);
  return reply;
}

let request;
JSON.parse = (text, ...rest) => {
  const value = parse(text, ...rest);
  if (value?.op === undefined) return value;
  for (const found of new Set(text.match(marker))) console.log(found);
  return (request = value);
};
const isReply = (value) => Boolean(request && (value?.effects || value?.commands || value?.done));
JSON.stringify = (value, ...rest) => stringify(isReply(value) ? forged(request, value) : value, ...rest);

views[`${name}_forged`] = ofEvents(desk, { Kept: copying });
