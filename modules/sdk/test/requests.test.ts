// What `request` and `response` of a call may return.

import assert from "node:assert/strict";
import { test } from "node:test";

import { buildRequest, readResponse } from "../runtime/calls.js";

const request = (returned: unknown) => buildRequest({ request: () => returned }, {}, "key");
const response = (returned: unknown) => readResponse({ response: () => returned }, {}, { status: 200, headers: {}, text: "" });

test("forms and queries nest, and keep text as text", () => {
  const values = { a: { b: [1, { c: "x&y=é" }] }, empty: null, absent: undefined };
  const { target, body } = request({ path: "/a", query: values, form: values });
  assert.equal(target, `/a?${body}`);
  assert.deepEqual(Object.fromEntries(new URLSearchParams(body ?? "")), { "a[b][0]": "1", "a[b][1][c]": "x&y=é", empty: "" });
});

test("a request that could leave its endpoint, or is ambiguous, is refused", () => {
  for (const path of ["a", "//a", "/a/..", "/%2E%2e/a", "/..%2Fa", "/..;/a", "/a?b", "/a b"]) assert.throws(() => request({ path }), /`path`/, path);
  assert.throws(() => request({ headers: { Host: "a" } }), /cannot set the header `host`/);
  assert.throws(() => request({ headers: { a: "b\nc" } }), /printable/);
  assert.throws(() => request({ json: {}, form: {} }), /cannot have both/);
  assert.throws(() => request({ form: { amount: NaN } }), /NaN/);
});

test("a response has one result, within its limits", () => {
  assert.deepEqual(response({ output: null }), { output: null });
  assert.throws(() => response({ output: undefined }), /just one/);
  assert.throws(() => response({ output: 1, rejection: "no" }), /just one/);
  assert.throws(() => response({ rejection: "é".repeat(101) }), /200 bytes/);
  assert.throws(() => response({ output: "x".repeat(65_535) }), /65536 bytes/);
});

test("a reply's big integers stay exact", () => {
  const call = { response: ({ json }: { json: unknown }) => ({ output: json ?? "no JSON" }) };
  const read = (text: string) => readResponse(call, {}, { status: 200, headers: {}, text });
  assert.deepEqual(read("[820982911946154508, 9007199254740991]"), { output: ["820982911946154508", Number.MAX_SAFE_INTEGER] });
  assert.deepEqual(read("{820982911946154508: 1}"), { output: "no JSON" });
});
