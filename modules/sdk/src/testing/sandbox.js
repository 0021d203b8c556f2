// Gives a module's functions the engine's globals in place of Node's, for the length of one synchronous call.

import process from "node:process";
import { URL } from "node:url";

import { URL_PARTS, install } from "../../runtime/globals.js";

/** @typedef {{owner: object, key: string, descriptor: PropertyDescriptor | undefined}} Property */

/** What code reaches for, and the engine lacks or replaces. A test runner's own globals must stay. */
const NODE_GLOBALS = (
  "Buffer Intl TextDecoder TextEncoder URL URLSearchParams WebAssembly console crypto fetch global navigator process " +
  "setImmediate setInterval setTimeout structuredClone"
).split(" ");

/** @type {Property[] | undefined} */
let engineProperties;

/**
 * @template T
 * @param {() => T} action
 * @returns {T}
 */
export function sandboxed(action) {
  engineProperties ??= findEngineProperties();
  const zone = process.env.TZ;
  const nodeProperties = engineProperties.map(swap);
  process.env.TZ = "UTC";
  try {
    return action();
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

/** Installs the engine's globals, and undoes each change. */
function findEngineProperties() {
  const owners = [globalThis, Math, Date, Date.prototype, Number.prototype, String.prototype];
  const before = owners.flatMap((owner) =>
    Object.entries(Object.getOwnPropertyDescriptors(owner)).map(([key, descriptor]) => ({ owner, key, descriptor })),
  );
  for (const name of NODE_GLOBALS) Reflect.deleteProperty(globalThis, name);
  install({ print: (line) => process.stdout.write(`${line}\n`), parseUrl });
  const changed = before.filter(({ owner, key, descriptor }) => {
    const now = Object.getOwnPropertyDescriptor(owner, key);
    return !now || !Object.is(now.value, descriptor.value);
  });
  return changed.map(swap);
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
