// The `en-US` subset of `Intl` that date libraries need, mainly `DateTimeFormat` for time zone lookups. It throws for
// anything that it cannot format like Node.js.

import { checkZones, withNow } from "./clock.js";

/**
 * @typedef {object} Zones
 * @property {(name: string) => string | undefined} zoneName The zone's name as the time zone database spells it.
 * @property {(name: string, time: number) => number} zoneOffset Seconds east of UTC.
 */
/** @typedef {Record<string, any>} Options */

const DIGITS = ["numeric", "2-digit"];
const WORDS = ["long", "short"];
/** The values that this subset supports for each `DateTimeFormat` option, apart from `timeZone` and `hour12`. */
const OPTIONS = {
  calendar: ["gregory", "iso8601"],
  numberingSystem: ["latn"],
  hourCycle: ["h12", "h23"],
  weekday: WORDS,
  era: ["short"],
  year: DIGITS,
  month: [...DIGITS, ...WORDS],
  day: DIGITS,
  dayPeriod: [],
  hour: DIGITS,
  minute: DIGITS,
  second: DIGITS,
  fractionalSecondDigits: [1, 2, 3],
  timeZoneName: ["longOffset", "shortOffset", "short"],
  dateStyle: [],
  timeStyle: [],
};
export const DATE_FIELDS = ["weekday", "year", "month", "day"];
export const TIME_FIELDS = ["hour", "minute", "second", "fractionalSecondDigits"];

/**
 * Date patterns, keyed by the fields shown. In each entry, the first is for a numeric month and the second for a
 * month name.
 * @type {Record<string, string[]>}
 */
const DATE_PATTERNS = {
  "": [""],
  weekday: ["{weekday}"],
  year: ["{year}"],
  month: ["{month}", "{month}"],
  day: ["{day}"],
  "year,month": ["{month}/{year}", "{month} {year}"],
  "month,day": ["{month}/{day}", "{month} {day}"],
  "year,month,day": ["{month}/{day}/{year}", "{month} {day}, {year}"],
  "year,month,day,era": ["{month}/{day}/{year} {era}"],
  "weekday,year,month,day": ["{weekday}, {month}/{day}/{year}", "{weekday}, {month} {day}, {year}"],
};
/** @type {Record<string, string>} */
const TIME_PATTERNS = {
  "": "",
  hour: "{hour}",
  "hour,minute": "{hour}:{minute}",
  "hour,minute,second": "{hour}:{minute}:{second}",
  "hour,minute,second,fractionalSecondDigits": "{hour}:{minute}:{second}.{fractionalSecond}",
};
/** Positive and negative prefixes, by `signDisplay`. */
const SIGNS = new Map([["auto", ["", "-"]], ["always", ["+", "-"]], ["never", ["", ""]]]);
const MONTHS = "January February March April May June July August September October November December".split(" ");
const WEEKDAYS = "Sunday Monday Tuesday Wednesday Thursday Friday Saturday".split(" ");
/** After 400 years, dates and weekdays repeat. */
const CYCLE_MS = 146_097 * 86_400_000;
const NativeDate = Date;

/**
 * @param {string} what
 * @returns {never}
 */
function unsupported(what) {
  throw new RangeError(`Intl does not support ${what} in a module; format values for display in the client`);
}

/**
 * A placeholder for a string that a library requests but never uses. Any use throws.
 * @param {string} what
 * @returns {any}
 */
export function unusable(what) {
  return new Proxy({}, { get: () => unsupported(what), getPrototypeOf: () => unsupported(what) });
}

/**
 * Returns the lower-case locale tag and its hour cycle.
 * @param {unknown} locales
 */
function parseLocale(locales) {
  const locale = String([locales].flat()[0] ?? "en-US");
  return /^en(?:-us)?(?:-u-hc-(h12|h23))?$/.exec(locale.toLowerCase()) ?? unsupported(`the locale \`${locale}\` (only en-US is available)`);
}

/** Without this class, luxon would start the weeks of every locale on Monday. */
export class Locale {
  /** @param {unknown} tag */
  constructor(tag) {
    parseLocale(tag);
    return new Proxy(this, { get: (it, key) => (key === "getWeekInfo" ? it[key] : unsupported(`\`${String(key)}\` of a locale`)) });
  }

  getWeekInfo() {
    return { firstDay: 7, weekend: [6, 7], minimalDays: 1 };
  }
}

/** Supports only ungrouped integers, which luxon needs for durations. */
export class NumberFormat {
  #width;
  #signs;

  /**
   * @param {unknown} [locales]
   * @param {Options} [options] Non-standard options are ignored.
   */
  constructor(locales, { useGrouping, minimumIntegerDigits = 1, signDisplay = "auto", ...others } = {}) {
    parseLocale(locales);
    const isStandard = (/** @type {string} */ name) => /^(style|notation|numberingSystem|rounding.+|.+Digits)$/.test(name);
    const other = Object.keys(others).find((name) => isStandard(name) && others[name] !== undefined);
    if (other || useGrouping !== false) unsupported(`numbers with \`${other ?? "useGrouping"}\``);
    this.#width = minimumIntegerDigits;
    this.#signs = SIGNS.get(signDisplay) ?? unsupported(`\`signDisplay: ${signDisplay}\``);
  }

  /** @param {number} number */
  format(number) {
    if (!Number.isSafeInteger(number)) unsupported("numbers other than integers");
    // Test `1 / number`, so that -0 counts as negative too.
    return this.#signs[Number(1 / number < 0)] + String(Math.abs(number)).padStart(this.#width, "0");
  }
}

/** @param {Zones} zones */
export function dateTimeFormatOf(zones) {
  class DateTimeFormat {
    #options;
    /** Alternating literals and part names. */
    #pattern;

    /**
     * @param {unknown} [locales]
     * @param {Options} [options]
     */
    constructor(locales, options = {}) {
      this.#options = resolve(locales, options, zones);
      this.#pattern = patternOf(this.#options).split(/[{}]/);
    }

    resolvedOptions() {
      return { ...this.#options };
    }

    /** @returns {(date?: unknown) => string} */
    get format() {
      // Match V8, which puts a narrow space before AM or PM in `formatToParts`, but a plain space in `format`.
      return (date) => this.formatToParts(date).map((part) => part.value).join("").replace("\u202f", " ");
    }

    /**
     * @param {any} [date]
     * @returns {{type: string, value: unknown}[]}
     */
    formatToParts(date) {
      // luxon validates a zone by formatting without a date. If that threw, it would cache the zone as invalid.
      if (date === undefined) return withNow((time) => this.formatToParts(time));
      const time = new NativeDate(+date).getTime();
      if (Number.isNaN(time)) throw new RangeError("Invalid time value");
      const { timeZone } = this.#options;
      if (timeZone !== "UTC") checkZones();
      const values = valuesOf(time, timeZone === "UTC" ? 0 : zones.zoneOffset(timeZone, time), this.#options);
      const parts = this.#pattern.map((text, at) => (at % 2 ? { type: text, value: values[text] } : { type: "literal", value: text }));
      return parts.filter((part) => part.value !== "");
    }
  }
  // `DateTimeFormat` may be called without `new`.
  return new Proxy(DateTimeFormat, { apply: (target, _this, values) => Reflect.construct(target, values) });
}

/**
 * @param {unknown} locales
 * @param {Options} given
 * @param {Zones} zones
 */
function resolve(locales, given, zones) {
  const [tag, cycle] = parseLocale(locales);
  const zone = given.timeZone === undefined ? "UTC" : String(given.timeZone).toWellFormed();
  const timeZone = /^(Etc\/)?(UTC|UCT|Universal|Zulu|Greenwich|GMT([+-]?0)?)$/i.test(zone) ? "UTC" : zones.zoneName(zone);
  if (timeZone === undefined) throw new RangeError(`Invalid time zone specified: ${zone}`);
  /** @type {Options} */
  const options = { locale: tag.replace("-us", "-US"), calendar: "gregory", numberingSystem: "latn", timeZone };
  for (const [name, supported] of Object.entries(OPTIONS)) {
    const value = given[name];
    if (value !== undefined) options[name] = supported.find((it) => it === value) ?? unsupported(`\`${name}: ${value}\``);
  }
  if (![...DATE_FIELDS, ...TIME_FIELDS].some((name) => options[name])) options.year = options.month = options.day = "numeric";
  if (options.hour) {
    options.hour12 = given.hour12 === undefined ? (options.hourCycle ?? cycle) !== "h23" : Boolean(given.hour12);
    options.hourCycle = options.hour12 ? "h12" : "h23";
    if (!options.hour12) options.hour = "2-digit";
    options.minute &&= "2-digit";
    options.second &&= "2-digit";
  } else {
    delete options.hourCycle;
  }
  if (options.calendar === "iso8601" && DIGITS.includes(options.month) && options.day) options.month = options.day = "2-digit";
  return options;
}

/** @param {Options} options */
function patternOf(options) {
  const shown = (/** @type {string[]} */ names) => names.filter((name) => options[name]);
  const refuse = () => unsupported(`the combination ${shown(Object.keys(OPTIONS)).map((it) => `${it}: ${options[it]}`).join(", ")}`);
  const date = DATE_PATTERNS[shown([...DATE_FIELDS, "era"]).join()]?.[Number(WORDS.includes(options.month))] ?? refuse();
  let time = TIME_PATTERNS[shown(TIME_FIELDS).join()] ?? refuse();
  if (options.hour12) time += "\u202f{dayPeriod}";
  if (options.timeZoneName && time === "{hour}") refuse();
  if (options.timeZoneName) time += time ? " {timeZoneName}" : "{timeZoneName}";
  // For the `iso8601` calendar, support only the format that temporal-polyfill requests. That format starts with the
  // era, which is empty in this calendar, hence the leading space.
  if (options.calendar === "iso8601") return options.era && time === "{hour}:{minute}:{second}" ? ` {year}-{month}-{day}, ${time}` : refuse();
  if (!date || !time) return date + time;
  return options.year && options.day ? `${date}${options.month === "long" ? " at " : ", "}${time}` : refuse();
}

/**
 * Returns the formatted text of each date or time part, such as `year` or `hour`.
 * @param {number} time
 * @param {number} offset The time zone's offset from UTC, in seconds.
 * @param {Options} options
 * @returns {Record<string, unknown>}
 */
function valuesOf(time, offset, options) {
  // Shift the time by whole 400-year cycles, because adding the offset could exceed the range of `Date`.
  const cycles = Math.trunc(time / CYCLE_MS);
  const local = new NativeDate(time - cycles * CYCLE_MS + offset * 1000);
  const [year, month, hour] = [local.getUTCFullYear() + cycles * 400, local.getUTCMonth(), local.getUTCHours()];
  if (options.calendar === "iso8601" && year < 1583) unsupported("the calendar iso8601 before 1583");
  return {
    weekday: word(WEEKDAYS[local.getUTCDay()], options.weekday),
    era: year > 0 ? "AD" : "BC",
    year: digits(year > 0 ? year : 1 - year, options.year),
    month: WORDS.includes(options.month) ? word(MONTHS[month], options.month) : digits(month + 1, options.month),
    day: digits(local.getUTCDate(), options.day),
    hour: digits(options.hour12 ? hour % 12 || 12 : hour, options.hour),
    minute: digits(local.getUTCMinutes()),
    second: digits(local.getUTCSeconds()),
    fractionalSecond: String(local.getUTCMilliseconds()).padStart(3, "0").slice(0, options.fractionalSecondDigits),
    dayPeriod: hour < 12 ? "AM" : "PM",
    timeZoneName: options.timeZoneName && zoneText(offset, options),
  };
}

/**
 * @param {number} offset
 * @param {Options} options
 */
function zoneText(offset, { timeZone, timeZoneName }) {
  // dayjs requests the short zone name on every offset lookup, so return a placeholder that throws only when used.
  if (timeZoneName === "short") return timeZone === "UTC" ? "UTC" : unusable("the names of time zones");
  const [seconds, isLong] = [Math.abs(offset), timeZoneName === "longOffset"];
  const fields = [digits(Math.floor(seconds / 3600), isLong ? "2-digit" : "numeric")];
  if (isLong || seconds % 3600) fields.push(digits(Math.floor(seconds / 60) % 60));
  if (seconds % 60) fields.push(digits(seconds % 60));
  return `GMT${offset < 0 ? "-" : "+"}${fields.join(":")}`;
}

/** @type {(number: number, style?: string) => string} */
const digits = (number, style = "2-digit") => (style === "2-digit" ? `0${number}`.slice(-2) : String(number));

/** @type {(long: string | undefined, style: string) => string | undefined} */
const word = (long, style) => (style === "short" ? long?.slice(0, 3) : long);
