// The globals of `api: 2`: those of `api: 1`, and what libraries need in order to run as in Node.js.

import { now, setLoadTime } from "./clock.js";
import { install as installFirst } from "./globals.js";
import { DATE_FIELDS, Locale, NumberFormat, TIME_FIELDS, dateTimeFormatOf, unusable } from "./intl.js";
import { searchParamsOf } from "./search-params.js";
import { sortArray, sortTypedArray } from "./sort.js";
import { RUNTIME } from "./version.js";
import { TextDecoder, structuredClone } from "./web.js";

/**
 * A host that cannot freeze its globals, such as the SDK's test kit, sets `isLoaded` to say that the module has loaded.
 * @typedef {import("./globals.js").Host & import("./intl.js").Zones & {parseQuery: (query: string) => string[][], isLoaded?: boolean, loadTime?: number}} Host
 */

/** @param {Host} host */
export function install(host, runtime = RUNTIME) {
  /** @type {Record<string, any>} */
  const globals = globalThis;
  const NativeDate = Date;
  installFirst(host);
  if (runtime >= 2) Object.assign(globals, { TextDecoder, structuredClone });
  if (host.loadTime !== undefined) setLoadTime(host.loadTime);
  const [DateTimeFormat, URLSearchParams] = [dateTimeFormatOf(host), searchParamsOf(host.parseQuery)];
  define(globals, { Date: dateWithClock(NativeDate), Intl: { DateTimeFormat, Locale, NumberFormat }, URLSearchParams });
  Object.defineProperty(globals.URL.prototype, "searchParams", {
    get() {
      return Object.freeze(new URLSearchParams(this.search));
    },
  });
  installLocaleMethods(DateTimeFormat);
  installSort(Array.prototype, sortArray, Array.from);
  installSort(Object.getPrototypeOf(Int8Array.prototype), sortTypedArray, (array) => array.slice());
  define(globals, { globalThis: withLibraryKeys(globals, host) });
}

/**
 * Sets properties that are not enumerable, like the built-in ones.
 * @param {object} owner
 * @param {Record<string, unknown> & ThisType<any>} properties
 */
function define(owner, properties) {
  for (const [key, value] of Object.entries(properties)) Object.defineProperty(owner, key, { value, writable: true, configurable: true });
}

/** @param {DateConstructor} NativeDate */
function dateWithClock(NativeDate) {
  const constructor = new Proxy(NativeDate, {
    apply: () => String(new NativeDate(now())),
    construct: (target, values, newTarget) => Reflect.construct(target, values.length === 0 ? [now()] : values, newTarget),
  });
  define(NativeDate, { now });
  define(NativeDate.prototype, { constructor });
  for (const name of /** @type {const} */ (["toString", "toTimeString"])) {
    const native = NativeDate.prototype[name];
    define(NativeDate.prototype, {
      [name]() {
        return native.call(this).replace(/GMT\+0000.*/, "GMT+0000 (Coordinated Universal Time)");
      },
    });
  }
  return constructor;
}

/** @param {ReturnType<typeof dateTimeFormatOf>} DateTimeFormat */
function installLocaleMethods(DateTimeFormat) {
  const date = { year: "numeric", month: "numeric", day: "numeric" };
  const time = { hour: "numeric", minute: "numeric", second: "numeric" };
  /** @type {(fields: string[], defaults: object) => (this: Date, locales: unknown, options?: Record<string, unknown>) => string} */
  const formatter = (fields, defaults) =>
    function (locales, options = {}) {
      // @js-temporal/polyfill probes this calendar while it loads.
      if (locales === "en-US-u-ca-indian") return unusable(`the locale \`${locales}\``);
      const at = Date.prototype.getTime.call(this);
      const hasFields = fields.some((name) => options[name] !== undefined);
      return Number.isNaN(at) ? "Invalid Date" : new DateTimeFormat(locales, hasFields ? options : { ...options, ...defaults }).format(at);
    };
  define(Date.prototype, {
    toLocaleString: formatter([...DATE_FIELDS, ...TIME_FIELDS], { ...date, ...time }),
    toLocaleDateString: formatter(DATE_FIELDS, date),
    toLocaleTimeString: formatter(TIME_FIELDS, time),
  });

  const refuse = Number.prototype.toLocaleString;
  /** @type {(this: number | bigint, locale: unknown, options?: {useGrouping?: unknown}) => string} */
  function toLocaleString(locale, options = {}) {
    // temporal-polyfill uses this idiom to format durations as plain digits.
    const isPlain = locale === "fullwide" && Object.keys(options).join() === "useGrouping" && !(options.useGrouping ?? true);
    return isPlain && /^-?\d+$/.test(String(this)) ? String(this) : refuse();
  }
  define(Number.prototype, { toLocaleString });
  define(BigInt.prototype, { toLocaleString });
  for (const name of ["LowerCase", "UpperCase"]) {
    define(String.prototype, {
      [`toLocale${name}`](locale = "en") {
        return /^en(-US)?$/i.test(locale) ? this[`to${name}`]() : refuse();
      },
    });
  }
}

/**
 * Overrides `sort` and `toSorted` for calls with a comparator. Without one, the language defines the order, so the faster
 * built-in function is used.
 * @param {any} prototype
 * @param {typeof sortArray} sortWith
 * @param {(array: any) => unknown} copy
 */
function installSort(prototype, sortWith, copy) {
  const { sort, toSorted } = prototype;
  define(prototype, {
    sort(/** @type {any} */ compare) {
      return typeof compare === "function" ? sortWith(this, compare) : sort.call(this, compare);
    },
    toSorted(/** @type {any} */ compare) {
      return typeof compare === "function" ? sortWith(copy(this), compare) : toSorted.call(this, compare);
    },
  });
}

/**
 * Whether a global's key is a symbol, or a string that cannot be a variable name, like `~effect/Fiber/currentFiber`.
 * @param {string | symbol} key
 */
function isLibraryKey(key) {
  return typeof key === "symbol" || /[~@/]/.test(key);
}

/**
 * Returns a `globalThis` on which libraries can still set their own keys (see `isLibraryKey`) after the globals are
 * frozen.
 * @param {object} globals
 * @param {Host} host
 */
function withLibraryKeys(globals, { isLoaded }) {
  const kept = {};
  const owner = (/** @type {string | symbol} */ key) => (isLibraryKey(key) && !Object.hasOwn(globals, key) ? kept : globals);
  return new Proxy(globals, {
    get: (_, key) => Reflect.get(owner(key), key),
    has: (_, key) => key in owner(key),
    deleteProperty: (_, key) => Reflect.deleteProperty(owner(key), key),
    set(_, key, value) {
      if (isLibraryKey(key) || (!isLoaded && Object.isExtensible(globals))) return Reflect.set(owner(key), key, value);
      throw new TypeError(`the global \`${String(key)}\` cannot be set once the module has loaded; keep such values in the state`);
    },
  });
}
