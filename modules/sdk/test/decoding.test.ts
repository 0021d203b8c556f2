import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { test } from "node:test";

import { defineAggregate, defineModule, parseJson as bundled } from "phalanx-sdk";
import { world } from "phalanx-sdk/testing";
import { z } from "zod";

const note = z.object({ text: z.string() });
const log = defineAggregate({
  state: z.object({ notes: z.array(z.string()) }),
  initial: { notes: [] },
  events: { Noted: { schema: note, evolve: (state, { text }) => ({ notes: [...state.notes, text] }) } },
  commands: { Note: { schema: note, decide: (_state, { text }) => [{ type: "Noted", data: { text } }] } },
});
const noted = (text: string) => [{ send: "log", id: "l", command: "Note", body: { text } }] as const;
const notes = defineModule({
  api: 3,
  aggregates: { log },
  inboxes: {
    framed: {
      decode({ key, value }) {
        if (key === null) return undefined;
        if (value !== null && value[0] !== 0) throw new Error("no schema id");
        return `${new DataView(key.buffer).getInt32(0)}: ${value && new TextDecoder().decode(value.subarray(5))}`;
      },
      map: (text: string) => noted(text),
    },
    headers: { decode: () => null, map: (_body, headers) => noted(JSON.stringify(headers)) },
    events: { decode: ({ offset }) => ({ specversion: "1.0", source: "/s", id: "1", type: "t", offset }), map: () => noted("once") },
    rounded: { decode: ({ value }) => JSON.parse(new TextDecoder().decode(value!)), id: (it) => it.id, map: (it) => noted(it.id) },
    exact: { decode: ({ value, parseJson }) => parseJson(value!), id: (it) => it.id, map: (it) => noted(it.id) },
    bundled: { decode: ({ value }) => bundled(value!), id: (it) => it.id, map: (it) => noted(it.id) },
    json: { id: () => "1", map: () => [] },
  },
});
const key = Buffer.from([0, 0, 0, 200]);

test("decode reads bytes, and a record without an id is identified by its offset", () => {
  const it = world(notes);
  it.consume("framed", { key, value: `\0\0\0\0\u0007${"é%".repeat(5000)}` });
  for (const offset of [1, 2, 1]) it.consume("framed", { key, offset });
  it.consume("framed", { value: "ignored" });
  assert.deepEqual(it.state("log", "l").notes, [`200: ${"é%".repeat(5000)}`, "200: null", "200: null"]);
  assert.throws(() => it.consume("framed", { key, value: "{}" }), /no schema id.*decode/);
  assert.throws(() => it.consume("json", {}), /has no `decode`/);
});

test("map gets only the key and the headers that are text", () => {
  const it = world(notes);
  it.consume("headers", { key, headers: [["A", "1"], ["a", "2"], ["b", key], ["c", null], ["token", "t"], ["phalanx-key", "forged"]] });
  const expected = { a: "1, 2", "phalanx-topic": "test", "phalanx-partition": "0", "phalanx-offset": "0" };
  assert.deepEqual(it.state("log", "l").notes, [JSON.stringify(expected)]);
});

test("a decoded CloudEvent is identified by its source and id", () => {
  const it = world(notes);
  it.consume("events", {});
  it.consume("events", {});
  it.receive("events", { source: "/s", id: "1", type: "t" });
  assert.deepEqual(it.state("log", "l").notes, ["once"]);
});

test("large ids stay apart with the exact parser, and fail the record without it", () => {
  const ids = ["1500000000000000001", "1500000000000000002"];
  for (const inbox of ["exact", "bundled"] as const) {
    const it = world(notes);
    for (const id of ids) it.consume(inbox, { value: `{"id": ${id}}` });
    assert.deepEqual(it.state("log", "l").notes, ids);
  }
  assert.throws(() => world(notes).consume("rounded", { value: `{"id": "a", "of": [${ids[0]}]}` }), /beyond 2\^53 at \/of\/0.*parseJson/);
});
