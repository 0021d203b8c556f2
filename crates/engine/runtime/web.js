// `TextDecoder` and `structuredClone` as their standards define them. Runtime 1 keeps the simpler ones of `globals.js`,
// through which its histories replay.

/** UTF-8 only. Invalid bytes always throw, because replacing them could make two ids equal. */
export class TextDecoder {
  encoding = "utf-8";
  fatal = true;

  /** @param {{ignoreBOM?: boolean}} [options] */
  constructor(label = "utf-8", options = undefined) {
    if (!/^\s*utf-?8\s*$/i.test(label)) throw new RangeError("TextDecoder reads only UTF-8 in a module");
    this.ignoreBOM = Boolean(options?.ignoreBOM);
  }

  /** @param {ArrayBuffer | ArrayBufferView} input */
  decode(input = new ArrayBuffer(0)) {
    if (!(input instanceof ArrayBuffer || ArrayBuffer.isView(input))) throw new TypeError("TextDecoder takes an ArrayBuffer or a view of one");
    const bytes = ArrayBuffer.isView(input) ? new Uint8Array(input.buffer, input.byteOffset, input.byteLength) : new Uint8Array(input);
    let latin1 = "";
    // Convert in chunks, because a call takes a limited number of arguments.
    for (let at = 0; at < bytes.length; at += 4096) latin1 += Reflect.apply(String.fromCharCode, null, bytes.subarray(at, at + 4096));
    try {
      const text = decodeURIComponent(escape(latin1));
      return this.ignoreBOM || text[0] !== "\ufeff" ? text : text.slice(1);
    } catch (error) {
      throw error instanceof URIError ? new TypeError("the bytes are not UTF-8") : error;
    }
  }
}

const ERRORS = [EvalError, RangeError, ReferenceError, SyntaxError, TypeError, URIError];
const BOXES = [Boolean, Number, String, BigInt];

/**
 * @template T
 * @param {T} value
 * @returns {T}
 */
export function structuredClone(value) {
  return clone(value, new Map());
}

/** @type {(value: any, copies: Map<object, unknown>) => any} */
function clone(value, copies) {
  if (typeof value === "function" || typeof value === "symbol") throw uncloneable(`a ${typeof value}`);
  if (typeof value !== "object" || value === null) return value;
  if (copies.has(value)) return copies.get(value);
  const isOrdinary = Array.isArray(value) || Object.getPrototypeOf(value) === Object.prototype;
  const builtIn = isOrdinary ? undefined : emptyBuiltIn(value, copies);
  const copy = builtIn ?? (Array.isArray(value) ? Object.assign([], { length: value.length }) : {});
  copies.set(value, copy);
  if (builtIn === undefined) {
    for (const key of Object.keys(value)) {
      const item = clone(value[key], copies);
      if (key === "__proto__") Object.defineProperty(copy, key, { value: item, writable: true, enumerable: true, configurable: true });
      else copy[key] = item;
    }
  } else if (value instanceof Map) for (const [key, item] of value) copy.set(clone(key, copies), clone(item, copies));
  else if (value instanceof Set) for (const item of value) copy.add(clone(item, copies));
  return copy;
}

/**
 * Copies an instance of a built-in class, but not the entries of a `Map` or `Set`. Returns `undefined` for other objects.
 * @type {(value: any, copies: Map<object, unknown>) => any}
 */
function emptyBuiltIn(value, copies) {
  if (value instanceof Map) return new Map();
  if (value instanceof Set) return new Set();
  if (value instanceof Date) return new Date(value.getTime());
  if (value instanceof RegExp) return new RegExp(value.source, value.flags);
  if (value instanceof ArrayBuffer) return value.slice(0);
  if (ArrayBuffer.isView(value)) {
    const View = Reflect.get(globalThis, Reflect.get(value, Symbol.toStringTag));
    return new View(clone(value.buffer, copies), value.byteOffset, Reflect.get(value, "length") ?? value.byteLength);
  }
  if (value instanceof Error) return new (ERRORS.find((it) => it.name === value.name) ?? Error)(value.message);
  if (BOXES.some((it) => value instanceof it)) return Object(value.valueOf());
  if ([Promise, WeakMap, WeakSet].some((it) => value instanceof it)) throw uncloneable(`a ${value.constructor.name}`);
  return undefined;
}

/** @param {string} what */
function uncloneable(what) {
  return Object.assign(new Error(`${what} cannot be cloned`), { name: "DataCloneError" });
}
