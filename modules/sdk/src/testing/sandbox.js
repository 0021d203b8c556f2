// Replaces the globals of Node.js with those of Phalanx's JavaScript engine, during one synchronous call into a module.

import process from "node:process";
import { URL, URLSearchParams } from "node:url";

import { withClock } from "../../runtime/clock.js";
import { URL_PARTS, install as installFirst } from "../../runtime/globals.js";
import { install as installSecond } from "../../runtime/globals2.js";
import { RUNTIME } from "../../runtime/version.js";
import { TEMPORAL_OBJECTS, restrictTemporal } from "./temporal.js";
import { NativeFormat, zoneName, zoneOffset } from "./zones.js";

/** @typedef {{owner: object, key: string, descriptor: PropertyDescriptor | undefined}} Property */

/** Common Node.js globals that the engine lacks or replaces. Others stay, because the test runner may need them. */
const NODE_GLOBALS = (
  "AbortController AbortSignal Blob BroadcastChannel Buffer CompressionStream CustomEvent DecompressionStream Event EventTarget File " +
  "FormData Headers Intl MessageChannel ReadableStream Request Response TextDecoder TextEncoder TransformStream URL URLPattern " +
  "URLSearchParams WebAssembly WebSocket WritableStream clearImmediate clearInterval clearTimeout console crypto fetch global localStorage " +
  "navigator process sessionStorage setImmediate setInterval setTimeout structuredClone"
).split(" ");

/**
 * The engine's globals, indexed by the version of the module API.
 * @type {Property[][]}
 */
const engineProperties = [];

/**
 * @template T
 * @param {() => T} action
 * @returns {T}
 */
export function sandboxed(action, api = 1) {
  const properties = (engineProperties[api] ??= findEngineProperties(api));
  const zone = process.env.TZ;
  const nodeProperties = properties.map(swap);
  process.env.TZ = "UTC";
  try {
    return withClock(null, action);
  } finally {
    nodeProperties.forEach(swap);
    if (zone === undefined) delete process.env.TZ;
    else process.env.TZ = zone;
  }
}

/**
 * Defines or deletes a property, and returns the former one.
 * @param {Property} property
 * @returns {Property}
 */
function swap({ owner, key, descriptor }) {
  const former = Object.getOwnPropertyDescriptor(owner, key);
  if (descriptor) Object.defineProperty(owner, key, descriptor);
  else Reflect.deleteProperty(owner, key);
  return { owner, key, descriptor: former };
}

/**
 * Collects the engine's globals by installing them, then restoring Node's.
 * @param {number} api
 */
function findEngineProperties(api) {
  const classes = [Date, Number, BigInt, String, Array, Object.getPrototypeOf(Int8Array), NativeFormat];
  const owners = [globalThis, Math, Date, ...classes.map((it) => it.prototype), ...TEMPORAL_OBJECTS];
  const before = owners.flatMap((owner) =>
    Object.entries(Object.getOwnPropertyDescriptors(owner)).map(([key, descriptor]) => ({ owner, key, descriptor })),
  );
  for (const name of NODE_GLOBALS) Reflect.deleteProperty(globalThis, name);
  const host = { print: (/** @type {string} */ line) => process.stdout.write(`${line}\n`), parseUrl };
  if (api === 1) {
    installFirst(host);
  } else {
    installSecond({ ...host, zoneName, zoneOffset, parseQuery: (query) => [...new URLSearchParams(`?${query}`)], isLoaded: true }, api < 3 ? 1 : RUNTIME);
    redirectNativeFormats(Intl.DateTimeFormat);
    restrictTemporal(Intl.DateTimeFormat);
  }
  const changed = before.filter(({ owner, key, descriptor }) => {
    const now = Object.getOwnPropertyDescriptor(owner, key);
    return !now || !Object.is(now.value, descriptor.value) || now.get !== descriptor.get;
  });
  return changed.map(swap);
}

/**
 * Makes Node's `Intl.DateTimeFormat` delegate to the engine's. Modules are imported outside the sandbox, so they may
 * hold a reference to Node's class, as Temporal's polyfills do.
 * @param {typeof NativeFormat} EngineFormat
 */
function redirectNativeFormats(EngineFormat) {
  for (const name of ["format", "formatToParts", "formatRange", "formatRangeToParts"]) {
    Object.defineProperty(NativeFormat.prototype, name, {
      get() {
        const options = this.resolvedOptions();
        const format = new EngineFormat(options.locale, options);
        return Reflect.get(format, name)?.bind(format);
      },
    });
  }
}

/**
 * @param {string} text
 * @param {string | undefined} base
 */
function parseUrl(text, base) {
  if (!URL.canParse(text, base)) return undefined;
  const url = new URL(text, base);
  return URL_PARTS.map((part) => String(Reflect.get(url, part)));
}
