// Gives the `Temporal` of Node.js the engine's clock and refusals. The engine has no `Temporal`, so a module runs a
// polyfill there. In Node.js, temporal-polyfill exports the native one instead.

import { checkZones, now } from "../../runtime/clock.js";

/** @type {any} */
const Temporal = Reflect.get(globalThis, "Temporal");
/** False in a test runner's own realm if that lacks `Temporal`, and where a polyfill has been installed. */
const IS_NATIVE = String(Temporal?.Instant).includes("[native code]");
const FORMATTED = ["Instant", "PlainDate", "PlainDateTime", "PlainMonthDay", "PlainTime", "PlainYearMonth", "ZonedDateTime"];
/** The members of a `ZonedDateTime` that do not depend on its zone's rules. */
const WITHOUT_RULES = ["calendarId", "constructor", "epochMilliseconds", "epochNanoseconds", "equals", "timeZoneId", "toInstant", "withTimeZone"];

/** The objects whose properties `restrictTemporal` replaces. */
export const TEMPORAL_OBJECTS = IS_NATIVE ? [Temporal.Now, Temporal.ZonedDateTime, ...FORMATTED.map((name) => Temporal[name].prototype)] : [];

/** @param {typeof Intl.DateTimeFormat} EngineFormat */
export function restrictTemporal(EngineFormat) {
  if (!IS_NATIVE) return;
  const { Instant, Now, PlainDate, PlainDateTime, ZonedDateTime } = Temporal;
  const zonedNow = (zone = "UTC") => Now.instant().toZonedDateTimeISO(zone);
  Object.assign(Now, {
    instant: () => Instant.fromEpochMilliseconds(now()),
    zonedDateTimeISO: zonedNow,
    plainDateTimeISO: (zone = "UTC") => zonedNow(zone).toPlainDateTime(),
    plainDateISO: (zone = "UTC") => zonedNow(zone).toPlainDate(),
    plainTimeISO: (zone = "UTC") => zonedNow(zone).toPlainTime(),
  });

  for (const name of Object.getOwnPropertyNames(ZonedDateTime.prototype)) {
    if (!WITHOUT_RULES.includes(name)) checkAfter(ZonedDateTime.prototype, name, (self) => checkZoneOf(self));
  }
  checkAfter(ZonedDateTime, "from", (_self, result) => checkZoneOf(result));
  for (const { prototype } of [PlainDate, PlainDateTime]) checkAfter(prototype, "toZonedDateTime", (_self, result) => checkZoneOf(result));
  for (const name of FORMATTED) {
    checkAfter(Temporal[name].prototype, "toLocaleString", (_self, _result, [locales, options]) => new EngineFormat(locales, options));
  }
}

/** @param {{timeZoneId: string}} zoned */
function checkZoneOf({ timeZoneId }) {
  if (!/^(UTC$|[+-])/.test(timeZoneId)) checkZones();
}

/**
 * Makes a method or getter call `check`, which may throw, before it returns.
 * @param {object} owner
 * @param {string} name
 * @param {(self: any, result: any, values: any[]) => unknown} check
 */
function checkAfter(owner, name, check) {
  const { get, value } = Object.getOwnPropertyDescriptor(owner, name) ?? {};
  /** @type {(this: unknown, ...values: unknown[]) => unknown} */
  const checked = function (...values) {
    const result = Reflect.apply(get ?? value, this, values);
    check(this, result, values);
    return result;
  };
  Object.defineProperty(owner, name, get ? { get: checked } : { value: checked });
}
