// Runs the `request` and `response` functions of a module's calls to other services, and validates what they return.

import { ownCopy } from "./bodies.js";
import { withClock } from "./clock.js";
import { ContractError, fields, isPlain, kindOf, parseExactly, seal, sealObject, text } from "./json.js";
import { conform } from "./schema.js";

const METHODS = ["GET", "POST", "PUT", "PATCH", "DELETE"];
/** The headers that a call may not set. `crates/outbox/src/endpoints.rs` enforces the same list. */
const RESERVED_HEADER = /^(host|content-length|transfer-encoding|connection|upgrade|te|trailer|expect|accept-encoding|proxy-authorization)$/;
const MAX_CODE_BYTES = 200;
const MAX_OUTPUT_BYTES = 65_536;

/**
 * @param {Record<string, any>} call
 * @param {unknown} body The call's input, in its stored form.
 * @param {string} key
 * @returns {{method: string, target: string, headers: Record<string, string>, body: string | null}}
 */
export function buildRequest(call, body, key, time = 0) {
  const returned = call.request(inputAt(time, call, body), { key });
  const request = seal(fields(returned, "the request", ["method", "path", "query", "headers", "json", "form"]), "the request");
  const { method = "POST", path = "", json, form } = request;
  if (!METHODS.includes(method)) throw new ContractError(`\`method\` must be one of ${METHODS.join(", ")}`);
  if (json !== undefined && form !== undefined) throw new ContractError("a request cannot have both `json` and `form`");
  const content = form === undefined ? JSON.stringify(json) : encode(form, "`form`");
  if (method === "GET" && content !== undefined) throw new ContractError("a GET cannot have `json` or `form`; use `query`");
  const type = form === undefined ? "application/json" : "application/x-www-form-urlencoded";
  const query = encode(request.query, "`query`");
  return {
    method,
    target: checkedPath(text(path, "`path`")) + (query && `?${query}`),
    headers: { ...(content !== undefined && { "content-type": type }), ...checkedHeaders(request.headers) },
    body: content ?? null,
  };
}

/**
 * Whether an HTTP status leaves the call's outcome unknown, so that the call is retried. Must match the statuses in
 * `crates/outbox/src/endpoints.rs`.
 * @param {number} status
 */
export function isRetried(status) {
  return [401, 407, 408, 429].includes(status) || ![2, 4].includes(Math.floor(status / 100));
}

/**
 * @param {Record<string, any>} call
 * @param {unknown} body The call's input, in its stored form.
 * @param {{status: number, headers: Record<string, string>, text: string}} reply
 * @returns {{output: unknown} | {rejection: string} | {retry: string}}
 */
export function readResponse(call, body, reply, time = 0) {
  const returned = call.response({ ...reply, json: parsed(reply.text) }, inputAt(time, call, body));
  const result = seal(fields(returned, "the result", ["output", "rejection", "retry"]), "the result");
  if (Object.keys(result).length !== 1) throw new ContractError("the function must return just one of `output`, `rejection` and `retry`, with a value other than undefined");
  if ("retry" in result) {
    text(result.retry, "`retry`");
  } else if ("output" in result) {
    if (byteLength(JSON.stringify(result.output)) > MAX_OUTPUT_BYTES) throw new ContractError(`\`output\` has more than ${MAX_OUTPUT_BYTES} bytes of JSON`);
  } else if (!text(result.rejection, "`rejection`") || byteLength(result.rejection) > MAX_CODE_BYTES) {
    throw new ContractError(`\`rejection\` must have 1 to ${MAX_CODE_BYTES} bytes`);
  }
  return result;
}

/**
 * @param {number} time The effect's time, which is the same for every attempt.
 * @param {Record<string, any>} call
 * @param {unknown} body
 */
function inputAt(time, call, body) {
  return withClock(time, () => ownCopy(conform(call.schema, body, "the input")));
}

/** @param {string} value */
function byteLength(value) {
  return value.replace(/[^ -~]+/g, (run) => encodeURIComponent(run).replaceAll(/%../g, "x")).length;
}

/** @param {string} json */
function parsed(json) {
  try {
    return parseExactly(json.trim());
  } catch {
    return undefined;
  }
}

/** @param {string} path */
function checkedPath(path) {
  if (!/^(\/([\w.~!$&'()*+,;=:@/-]|%[\da-f]{2})*)?$/i.test(path)) {
    throw new ContractError("`path` must start with /, and have no query; pass its variable parts through encodeURIComponent");
  }
  const decoded = path.replace(/%(25)?2e/gi, ".").replace(/%(25)?(2f|5c)/gi, "/");
  if (path.includes("//") || /\/\.\.?($|[/;])/.test(decoded)) {
    throw new ContractError("`path` must stay below the endpoint's URL, so it cannot contain `..`, `.` or `//`");
  }
  return path;
}

/** @param {unknown} given */
function checkedHeaders(given) {
  const entries = Object.entries(sealObject(given, "`headers`")).map(([written, value]) => {
    const name = written.toLowerCase();
    if (!/^[\w!#$%&'*+.^`|~-]+$/.test(name) || RESERVED_HEADER.test(name)) throw new ContractError(`a request cannot set the header \`${name}\``);
    if (!/^[ -~]*$/.test(text(value, `the header \`${name}\``))) throw new ContractError(`the header \`${name}\` must be printable ASCII`);
    return [name, value];
  });
  return Object.fromEntries(entries);
}

/**
 * URL-encodes a form or query, nesting keys as `a[b][0]`.
 * @param {unknown} given
 * @param {string} subject
 */
function encode(given, subject) {
  if (given === undefined) return "";
  if (!isPlain(given)) throw new ContractError(`${subject} must be an object, but is ${kindOf(given)}`);
  /** @type {(name: string, value: any) => string[]} */
  const pairs = (name, value) =>
    typeof value === "object" && value !== null
      ? Object.entries(value).flatMap(([key, item]) => pairs(`${name}[${key}]`, item))
      : [`${encodeURIComponent(name)}=${encodeURIComponent(value ?? "")}`];
  return Object.entries(given).flatMap(([name, value]) => pairs(name, value)).join("&");
}
