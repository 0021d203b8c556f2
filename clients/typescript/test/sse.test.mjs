import assert from "node:assert/strict";
import { test } from "node:test";
import { SseParser } from "../dist/sse.js";

const bytesOf = (text) => new TextEncoder().encode(text);

test("messages are the same wherever chunks end, with any line ending", () => {
  const text = 'retry: 1000\n\n: alive\nid: 0:1\n\nevent: change\nid: 0:2\ndata: {"a":"é😀"}\n\ndata:x\ndata:  y\n\n';
  const expected = [
    { event: "message", id: "0:1", data: undefined },
    { event: "change", id: "0:2", data: '{"a":"é😀"}' },
    { event: "message", id: undefined, data: "x\n y" },
  ];
  for (const ending of ["\n", "\r\n", "\r"]) {
    const bytes = bytesOf(text.replaceAll("\n", ending));
    for (let cut = 0; cut <= bytes.length; cut++) {
      const parser = new SseParser();
      assert.deepEqual([...parser.push(bytes.slice(0, cut)), ...parser.push(bytes.slice(cut))], expected);
    }
  }
});

test("a message that is cut short gives neither its data nor its id", () => {
  assert.deepEqual(new SseParser().push(bytesOf("id: 0:3\ndata: {}\n")), []);
});
