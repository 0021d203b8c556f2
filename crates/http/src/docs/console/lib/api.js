// Requests to the node that served the page, with the user's token.

import { isObject, parse, stringify } from "./json.js";

/** @import { JsonObject } from "./types.js" */

// The server's base URL. It is derived from this module's URL, so that it includes any path prefix.
const BASE = new URL("../..", import.meta.url).href.slice(0, -1);
const TOKEN_KEY = `phalanx token ${BASE}`;
const TIMEOUT_MS = 30_000;

/** An error response, or no response (status 0). */
export class ApiError extends Error {
  /** @param {number} status @param {string} message @param {JsonObject} [problem] */
  constructor(status, message, problem = {}) {
    super(message);
    this.status = status;
    this.problem = problem;
  }
}

/** @param {unknown} error */
export function isErased(error) {
  return error instanceof ApiError && error.problem.code === "aggregate-erased";
}

/** Fires `unauthenticated` when the node refuses the token. */
export const authentication = new EventTarget();

/**
 * Aborts all requests at sign-out, and stays aborted until the next sign-in. This keeps one user's requests from
 * continuing without a token, or with the next user's token.
 */
let requests = new AbortController();
let token = "";
try {
  token = sessionStorage.getItem(TOKEN_KEY) ?? "";
} catch {
  // Storage is blocked: the token lasts until a reload.
}

export function hasToken() {
  return token !== "";
}

/** Keeps the token until the tab is closed; an empty one signs out. @param {string} value */
export function setToken(value) {
  requests.abort();
  if (value) requests = new AbortController();
  token = value;
  try {
    if (value) sessionStorage.setItem(TOKEN_KEY, value);
    else sessionStorage.removeItem(TOKEN_KEY);
  } catch {
    // Storage is blocked; the token stays in memory.
  }
}

let isInDrill = false;

/** From now on, sends the header without which a drill gives no data. */
export function enterDrill() {
  isInDrill = true;
}

/** A template tag that percent-encodes its values. @param {TemplateStringsArray} parts @param {unknown[]} values */
export function path(parts, ...values) {
  return parts.reduce((text, part, index) => text + encodeURIComponent(String(values[index - 1])) + part);
}

/** @typedef {{method?: string, body?: unknown, headers?: Record<string, string>, signal?: AbortSignal}} Options */

/** Sends a request, and throws an ApiError unless it succeeds. @param {string} target @param {Options} [options] */
export async function send(target, { method = "GET", body, headers = {}, signal } = {}) {
  const request = {
    method,
    // The browser's cache would keep erased data, and states that a new binary computes differently.
    cache: /** @type {const} */ ("no-store"),
    body: body === undefined ? null : stringify(body),
    headers: {
      // `phalanx dev` does not print the reads that have this header.
      "Phalanx-Console": "1",
      ...(isInDrill && { "Phalanx-Drill": "true" }),
      ...(token && { Authorization: `Bearer ${token}` }),
      ...(body !== undefined && { "Content-Type": "application/json" }),
      ...headers,
    },
    signal: AbortSignal.any([requests.signal, signal ?? AbortSignal.timeout(TIMEOUT_MS)]),
  };
  const response = await fetch(BASE + target, request).catch(() => {
    throw new ApiError(0, "The node is not responding.");
  });
  if (response.ok) return response;
  const problem = await response.text().then(parse).catch(() => null);
  const error = isObject(problem) && problem.title
    ? new ApiError(response.status, `${problem.title}: ${problem.detail}`, problem)
    : new ApiError(response.status, `The server answered with status ${response.status}.${response.status >= 502 ? " A proxy may have failed to reach the node." : ""}`);
  if (response.status === 401) authentication.dispatchEvent(new CustomEvent("unauthenticated", { detail: error.problem.detail ?? error.message }));
  throw error;
}

/** Returns the response's JSON; the caller declares its type. @template T @param {string} target @param {Options} [options] @returns {Promise<T>} */
export async function call(target, options) {
  return /** @type {T} */ (parse(await (await send(target, options)).text()));
}

/** @template T @param {string} target @param {unknown} [body] @returns {Promise<T>} */
export function post(target, body) {
  return call(target, { method: "POST", body });
}

/** @param {unknown} error */
export function describe(error) {
  return error instanceof Error ? error.message : String(error);
}
