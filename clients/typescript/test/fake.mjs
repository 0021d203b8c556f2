// A client with a mock `fetch`.

import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "../dist/index.js";

export const URLS = ["http://127.0.0.1:1", "http://127.0.0.1:2"];
export const STORED = { aggregate_type: "account", aggregate_id: "a", sequence_number: 1, position: "0:7", events: [] };

/** `answer` gets the parsed URL and the options of each request. */
export function fakeClient(answer, options = {}) {
  const fetch = async (url, init) => answer(new URL(url), init);
  return connect({ urls: URLS, fetch, retryForMs: 0, maxBackoffMs: 1, onError() {}, ...options });
}

export const problem = (status, code) => Response.json({ code, detail: "", outcome: "not_applied", retryable: status === 503 }, { status });

export const jwt = (claims) => `e30.${Buffer.from(JSON.stringify(claims)).toString("base64url")}.unsigned`;

export const hang = (signal) => new Promise((_, reject) => signal.addEventListener("abort", () => reject(signal.reason)));

/** An event stream that is silent after `text`. */
export function eventStream(text) {
  const start = (stream) => stream.enqueue(new TextEncoder().encode(text));
  return new Response(new ReadableStream({ start }), { headers: { "Content-Type": "text/event-stream" } });
}

export async function until(isMet) {
  for (const deadline = Date.now() + 30_000; !isMet(); await sleep(2)) {
    if (Date.now() > deadline) throw new Error(`still false: ${isMet}`);
  }
}
