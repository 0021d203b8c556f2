// Runs the HTTP calls of a test `World` against mock endpoint handlers.

import { buildRequest, isRetried, readResponse } from "../../../runtime/calls.js";
import { ContractError, fields } from "../../../runtime/json.js";
import { violation } from "../json-schema.js";

/** @typedef {import("../../../types/world.js").EndpointRequest} Request */
/** @typedef {(request: Request) => unknown} Handler */

/** After this many attempts, an endpoint counts as permanently failing. */
const MAX_ATTEMPTS = 100;

export class Endpoints {
  /** @type {Map<string, {handler?: Handler, requests: Request[]}>} */
  #endpoints;
  #modules;
  #calls = 0;

  /** @param {import("./modules.js").Modules} modules */
  constructor(modules) {
    this.#modules = modules;
    this.#endpoints = new Map(modules.all("calls").map(({ endpoint }) => [endpoint, { requests: [] }]));
  }

  /** @param {string} name */
  get(name) {
    const endpoint = this.#endpoints.get(name);
    if (!endpoint) throw new ContractError(`the modules under test have no call that uses the endpoint \`${name}\``);
    return endpoint;
  }

  /**
   * @param {string} name
   * @param {string} body
   * @param {number} time
   * @returns {import("./dispatcher.js").Delivered}
   */
  call(name, body, time) {
    const module = this.#modules.owner("calls", name);
    const mismatch = module.bodyMismatch("calls", name, JSON.parse(body));
    if (mismatch) throw new ContractError(`an effect is invalid: the call \`${name}\` ${violation(mismatch)}`);
    const { endpoint } = module.described("calls", name);
    const { handler, requests } = this.get(endpoint);
    if (!handler) throw new ContractError(`the call \`${name}\` needs a mock handler for its endpoint: add one with \`.endpoint("${endpoint}", ...)\``);
    /** @type {<T>(hook: string, action: (call: any) => T) => T} */
    const run = (hook, action) =>
      module.run((runner) => {
        runner.enter(`the call ${name}`, "", hook);
        return action(runner.module.calls[name]);
      });
    const key = `00000000-0000-8000-8000-${String(++this.#calls).padStart(12, "0")}`;
    for (let attempt = 1; ; attempt++) {
      const request = received(run("request", (call) => buildRequest(call, JSON.parse(body), key, time)), key);
      requests.push(request);
      const response = sent(handler(request), `the response of the endpoint \`${endpoint}\``);
      const result = isRetried(response.status)
        ? { retry: `status ${response.status}` }
        : run("response", (call) => readResponse(call, JSON.parse(body), response, time));
      if (!("retry" in result)) return result;
      if (attempt === MAX_ATTEMPTS) throw new ContractError(`the call \`${name}\` has failed ${MAX_ATTEMPTS} times: ${result.retry}`);
    }
  }
}

/**
 * Converts a request to the form that a mock endpoint handler receives.
 * @param {ReturnType<typeof buildRequest>} request
 * @param {string} key
 * @returns {Request}
 */
function received({ method, target, headers, body }, key) {
  const [path = "", ...query] = target.split("?");
  const type = body === null ? "" : (headers["content-type"] ?? "");
  const text = body ?? "";
  return {
    method,
    path,
    query: Object.fromEntries(new URLSearchParams(query.join("?"))),
    headers: { "idempotency-key": key, ...headers },
    text,
    json: type.includes("json") ? JSON.parse(text) : undefined,
    form: Object.fromEntries(new URLSearchParams(type.includes("urlencoded") ? text : "")),
  };
}

/**
 * Validates what a mock handler returned, and converts it to the HTTP response that a node would receive.
 * @param {unknown} returned
 * @param {string} subject
 * @returns {{status: number, headers: Record<string, string>, text: string}}
 */
function sent(returned, subject) {
  const { status = 200, headers = {}, json, text = "" } = fields(returned, subject, ["status", "headers", "json", "text"]);
  if (!Number.isInteger(status) || status < 200 || status > 599) throw new ContractError(`${subject} needs a \`status\` from 200 to 599`);
  if (json === undefined) return { status, headers: lowerCase(headers), text };
  return { status, headers: { "content-type": "application/json", ...lowerCase(headers) }, text: JSON.stringify(json) };
}

/** @param {Record<string, string>} headers */
export function lowerCase(headers) {
  return Object.fromEntries(Object.entries(headers).map(([name, value]) => [name.toLowerCase(), value]));
}
