// Sets up the globals that a module sees. Removes everything nondeterministic, and adds the few web APIs that schema
// libraries expect.

/**
 * @typedef {object} Host
 * @property {(line: string, level: string, stack: string) => void} print
 * @property {() => boolean} [isMuted]
 * @property {(url: string, base: string | undefined) => string[] | undefined} parseUrl The values of `URL_PARTS`.
 */

export const URL_PARTS = ["href", "origin", "protocol", "username", "password", "host", "hostname", "port", "pathname", "search", "hash"];

/** @param {Host} host */
export function install(host) {
  /** @type {Record<string, any>} */
  const globals = globalThis;
  for (const name of ["performance", "WeakRef", "FinalizationRegistry", "SharedArrayBuffer", "Atomics", "queueMicrotask"]) {
    delete globals[name];
  }
  Math.random = unavailable("Math.random()", "use `context.uuid()` or `context.randomHex(bytes)` in `decide`");
  globals.Date = dateWithoutClock();
  // QuickJS has the methods below, but ignores their locale argument, so make them throw.
  const noLocale = unavailable("formatting or comparing by locale", "do that in the client");
  Object.assign(Date.prototype, { toLocaleString: noLocale, toLocaleDateString: noLocale, toLocaleTimeString: noLocale });
  Object.assign(Number.prototype, { toLocaleString: noLocale });
  Object.assign(String.prototype, { localeCompare: noLocale });
  Object.assign(globals, { console: consoleOf(host), URL: urlOf(host), TextEncoder, TextDecoder, structuredClone });
}

/**
 * @param {string} what
 * @param {string} advice
 * @returns {() => never}
 */
function unavailable(what, advice) {
  return () => {
    throw new TypeError(`${what} is not available, because a module must give the same result everywhere; ${advice}`);
  };
}

function dateWithoutClock() {
  const noClock = unavailable("the current time", "use `context.now` or `meta.time`");
  /** @this {unknown} */
  Date.now = function now() {
    // lodash calls `Date.now` without a `this` while it loads, so return NaN then instead of throwing. The module is
    // still loading as long as the globals are not frozen.
    return this === undefined && !Object.isFrozen(globalThis) ? NaN : noClock();
  };
  const guarded = new Proxy(Date, {
    apply: noClock,
    construct: (target, values, newTarget) => (values.length === 0 ? noClock() : Reflect.construct(target, values, newTarget)),
  });
  Object.assign(Date.prototype, { constructor: guarded });
  return guarded;
}

/** @param {Host} host */
function consoleOf({ print, isMuted }) {
  /** @param {unknown} value */
  const shown = (value) => {
    try {
      return typeof value === "object" && !(value instanceof Error) ? JSON.stringify(value) : String(value);
    } catch {
      // `String` may throw too, and printing must not fail a call.
      return Object.prototype.toString.call(value);
    }
  };
  /** @type {(level: string) => (...values: unknown[]) => void} */
  const printer = (level) => (...values) => {
    if (!isMuted?.()) print(values.map(shown).join(" ").toWellFormed(), level, String(new Error("here").stack).toWellFormed());
  };
  const [debug, info, warn, error] = ["debug", "info", "warn", "error"].map(printer);
  return { log: info, info, debug, warn, error, trace: debug, dir: info, table: info };
}

/** @param {Host} host */
function urlOf(host) {
  /** @type {(url: unknown, base: unknown) => string[] | undefined} */
  const parse = (url, base) => host.parseUrl(String(url).toWellFormed(), base === undefined ? base : String(base).toWellFormed());
  /** A read-only `URL` without `searchParams`. */
  return class URL {
    href = "";

    /**
     * @param {unknown} url
     * @param {unknown} [base]
     */
    constructor(url, base) {
      const parts = parse(url, base);
      if (!parts) throw new TypeError("Invalid URL");
      Object.freeze(Object.assign(this, Object.fromEntries(URL_PARTS.map((name, index) => [name, parts[index]]))));
    }

    /**
     * @param {unknown} url
     * @param {unknown} [base]
     */
    static canParse(url, base) {
      return parse(url, base) !== undefined;
    }

    toString() {
      return this.href;
    }

    toJSON() {
      return this.href;
    }
  };
}

class TextEncoder {
  encoding = "utf-8";

  encode(input = "") {
    const bytes = unescape(encodeURIComponent(String(input).toWellFormed()));
    return Uint8Array.from(bytes, (byte) => byte.charCodeAt(0));
  }
}

/** UTF-8 only; throws on invalid bytes. */
class TextDecoder {
  encoding = "utf-8";

  constructor(label = "utf-8") {
    if (!/^utf-?8$/i.test(label)) throw new RangeError("TextDecoder reads only UTF-8 in a module");
  }

  /** @param {ArrayBuffer | Uint8Array} input */
  decode(input) {
    const bytes = new Uint8Array(input);
    let latin1 = "";
    // Convert in chunks, because a call takes a limited number of arguments.
    for (let at = 0; at < bytes.length; at += 4096) latin1 += Reflect.apply(String.fromCharCode, null, bytes.subarray(at, at + 4096));
    return decodeURIComponent(escape(latin1));
  }
}

/**
 * Copies JSON, `Date`, `Map` and `Set`.
 * @param {any} value
 * @returns {unknown}
 */
function structuredClone(value) {
  if (typeof value === "function") throw new TypeError("a function cannot be cloned");
  if (typeof value !== "object" || value === null) return value;
  if (Array.isArray(value)) return value.map((item) => structuredClone(item));
  if (value instanceof Date) return new Date(value.getTime());
  if (value instanceof Map) return new Map(/** @type {any} */ (structuredClone([...value])));
  if (value instanceof Set) return new Set(/** @type {any} */ (structuredClone([...value])));
  return Object.fromEntries(Object.entries(value).map(([key, item]) => [key, structuredClone(item)]));
}
