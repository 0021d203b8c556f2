// Turns what a module's functions return into frozen JSON, or explains why it cannot.

/** Parsers of stored JSON allow 128 levels of nesting. This leaves room for the levels that wrap a value. */
const MAX_DEPTH = 100;

/**
 * Objects that `seal` has already checked and frozen, with their nesting depths. This saves work, because an
 * aggregate's new state shares most objects with its previous state.
 * @type {WeakMap<object, number>}
 */
const sealed = new WeakMap();

/**
 * The engine fills this object with faster Rust implementations (`src/values.rs`). They return `undefined` to fall back
 * to JavaScript.
 * @type {{
 *   seal?: (value: unknown, isNew: boolean) => unknown,
 *   read?: (request: string) => any,
 *   write?: (reply: object) => string | undefined,
 *   copyRow?: (row: object, columns: string[] | null, sorts: boolean) => Record<string, any> | undefined,
 *   changedKeys?: (value: object, other: object) => string[],
 *   changedRange?: (value: unknown[], other: unknown[]) => [start: number, end: number],
 *   largestBytes?: () => number,
 *   weigh?: (value: unknown) => number,
 * }}
 */
export const native = {};

/** A module broke its contract. */
export class ContractError extends Error {
  /** @override */
  name = "ContractError";
}

/** The error for a value that JSON cannot hold. While the stack unwinds, each level prepends its key to `path`. */
class NotJson {
  path = "";

  /** @param {string} what */
  constructor(what) {
    this.what = what;
  }
}

/**
 * Returns a deeply frozen copy without `undefined` properties, equal to a JSON round trip.
 * @param {unknown} value
 * @param {string} subject What the value is, for the error.
 * @param {boolean} isNew Whether a command produced the value. If false, parts that were sealed earlier do not count
 *   toward `MAX_DEPTH`, because stored events may build a deeper state and must still replay.
 * @returns {any}
 */
export function seal(value, subject, isNew = false) {
  try {
    return native.seal ? native.seal(value, isNew) : visit(value, 0, isNew);
  } catch (error) {
    if (!(error instanceof NotJson)) throw error;
    const place = error.path ? `has, at ${error.path.slice(0, 200).toWellFormed()},` : "is";
    throw new ContractError(`${subject} ${place} ${error.what}`);
  }
}

/**
 * @param {any} value
 * @param {number} depth
 * @returns {unknown}
 */
export function visit(value, depth, isNew = false) {
  switch (typeof value) {
    case "string":
      if (value.isWellFormed()) return value;
      throw new NotJson("a string with half of a surrogate pair, as when `slice` cuts an emoji in two");
    case "number":
      // Adding zero turns -0 into 0, as JSON does.
      if (value <= Number.MAX_SAFE_INTEGER && value >= Number.MIN_SAFE_INTEGER) return value + 0;
      throw new NotJson(Number.isFinite(value) ? `${value}, which is outside the safe integer range` : `${value}, which is not JSON`);
    case "boolean":
      return value;
    case "object": {
      if (value === null) return value;
      const height = sealed.get(value);
      // Reuse a sealed object. If it would exceed `MAX_DEPTH` here, visit it again, so that the error gets a path.
      return height !== undefined && (!isNew || depth + height <= MAX_DEPTH) ? value : visitObject(value, depth + 1, isNew);
    }
    default:
      throw new NotJson(`${kindOf(value)}, which is not JSON`);
  }
}

/**
 * @param {any} object
 * @param {number} depth
 * @param {boolean} isNew
 * @returns {object}
 */
function visitObject(object, depth, isNew) {
  const copy = shallowCopy(object, depth);
  /** @type {string | number} */
  let key = 0;
  try {
    if (Array.isArray(copy)) {
      for (let index = 0; index < copy.length; index++) copy[(key = index)] = visit(copy[index], depth, isNew);
    } else {
      for (key in copy) {
        checkKey(key);
        const item = copy[key];
        if (item === undefined) delete copy[key];
        else copy[key] = visit(item, depth, isNew);
      }
    }
  } catch (error) {
    throw within(error, key);
  }
  // Do not add the outermost object to `sealed`: it is rarely seen again, and caching it costs more than copying it.
  if (depth > 1) sealed.set(copy, 1 + Object.values(copy).reduce((height, item) => Math.max(height, sealed.get(item) ?? 0), 0));
  return Object.freeze(copy);
}

/**
 * Returns a shallow copy for the caller to freeze. The original stays mutable, because the module may keep using it.
 * @param {any} object
 * @param {number} depth
 * @returns {any}
 */
export function shallowCopy(object, depth) {
  if (depth > MAX_DEPTH) throw new NotJson(`a cycle, or more than ${MAX_DEPTH} levels`);
  if (Array.isArray(object)) return [...object];
  if (!isPlain(object)) throw new NotJson(`${kindOf(object)}, which is not JSON`);
  return { ...object };
}

/** @param {string} key */
export function checkKey(key) {
  if (!key.isWellFormed()) throw new NotJson("a key with half of a surrogate pair");
}

/**
 * Adds a key to the path of an error.
 * @param {unknown} error
 * @param {string | number} key
 */
export function within(error, key) {
  if (error instanceof NotJson) error.path = `/${key}${error.path}`;
  return error;
}

/**
 * Whether a value is an object literal.
 * @param {unknown} value
 * @returns {value is Record<string, any>}
 */
export function isPlain(value) {
  if (typeof value !== "object" || value === null) return false;
  const prototype = Object.getPrototypeOf(value);
  return prototype === Object.prototype || prototype === null;
}

/**
 * A collection's own entry of this name.
 * @param {Record<string, any> | undefined} collection
 * @param {string} name
 * @returns {any}
 */
export function own(collection, name) {
  return collection !== undefined && Object.hasOwn(collection, name) ? collection[name] : undefined;
}

/**
 * One step of a JSON pointer.
 * @param {unknown} key
 */
export function pointerTo(key) {
  return `/${String(key).replaceAll("~", "~0").replaceAll("/", "~1")}`.toWellFormed();
}

/**
 * Names a value's type without showing its content.
 * @param {unknown} value
 */
export function kindOf(value) {
  if (value === undefined || value === null) return String(value);
  if (Array.isArray(value)) return "an array";
  if (isPlain(value)) return "an object";
  return typeof value === "object" ? `an instance of ${value.constructor?.name}` : `a ${typeof value}`;
}

/**
 * Checks that a value is an object with no other keys than these.
 * @param {unknown} value
 * @param {string} subject
 * @param {readonly string[]} keys
 * @returns {Record<string, any>}
 */
export function fields(value, subject, keys) {
  if (!isPlain(value)) throw new ContractError(`${subject} must be an object, but is ${kindOf(value)}`);
  for (const key in value) {
    if (!keys.includes(key)) throw new ContractError(`${subject} has the unknown key \`${key}\`; it may have ${keys.join(", ")}`);
  }
  return value;
}

/**
 * @param {unknown} value
 * @param {string} subject
 * @returns {string}
 */
export function text(value, subject) {
  if (typeof value !== "string") throw new ContractError(`${subject} must be a string, but is ${kindOf(value)}`);
  return value.isWellFormed() ? value : seal(value, subject);
}

/**
 * Like `seal`, for a value that must be an object, such as an event's data or a command's body. `undefined` becomes
 * an empty object.
 * @param {unknown} value
 * @param {string} subject
 * @returns {Record<string, any>}
 */
export function sealObject(value, subject, isNew = false) {
  if (value !== undefined && !isPlain(value)) throw new ContractError(`${subject} must be an object, but is ${kindOf(value)}`);
  return seal(value ?? {}, subject, isNew);
}

const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;

/**
 * Parses JSON. Integers outside the safe range become strings, because rounding could make two ids equal.
 * @param {string} json
 * @returns {unknown}
 */
export function parseExactly(json) {
  /** @param {string} token */
  const exact = (token) => (/^-?\d{16,}$/.test(token) && !Number.isSafeInteger(Number(token)) ? `"${token}"` : token);
  // Parse first: the token regex assumes valid JSON.
  const rounded = JSON.parse(json);
  return /\d{16}/.test(json) ? JSON.parse(json.replace(STRING_OR_NUMBER, exact)) : rounded;
}

/**
 * Like `parseExactly`, also for UTF-8 bytes.
 * @param {Uint8Array | string} json
 * @returns {any}
 */
export function parseJson(json) {
  const decoded = typeof json === "string" ? json : new /** @type {any} */ (globalThis).TextDecoder().decode(json);
  return parseExactly(decoded.replace(/^\ufeff/, ""));
}
