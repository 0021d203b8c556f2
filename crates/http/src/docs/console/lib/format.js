// Numbers, durations and times as text.

/** @import { Lag } from "./types.js" */

const COMPACT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

/** @param {number} value */
export function compact(value) {
  return COMPACT.format(Math.round(value * 10) / 10);
}

/** @param {number} number @param {string} noun */
export function count(number, noun) {
  return `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;
}

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds === 0) return "0 s";
  if (seconds < 1) return `${Number((seconds * 1000).toPrecision(seconds < 0.1 ? 2 : 3))} ms`;
  if (seconds < 90) return `${Number(seconds.toPrecision(2))} s`;
  if (seconds < 5400) return `${Math.round(seconds / 60)} min`;
  if (seconds < 172_800) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86_400)} days`;
}

/** @param {Lag} behind */
export function lag(behind) {
  return behind.events || behind.seconds >= 1 ? `${count(behind.events, "event")}, ${duration(behind.seconds)}` : "up to date";
}

/** Cents as an amount, exactly: 51515 is 515.15. @param {number | bigint} cents */
export function amount(cents) {
  const size = BigInt(cents < 0 ? -cents : cents);
  return `${cents < 0 ? "-" : ""}${(size / 100n).toLocaleString("en")}.${String(size % 100n).padStart(2, "0")}`;
}

/** Local time, with the date unless it is today. @param {string} time RFC 3339 */
export function clock(time) {
  const date = new Date(time);
  const isToday = date.toDateString() === new Date().toDateString();
  // The Swedish locale gives ISO 8601.
  return isToday ? date.toLocaleTimeString("sv") : date.toLocaleString("sv");
}

/** The browser's offset from UTC at a time, such as "UTC+02:00". @param {Date} date */
export function zone(date) {
  const minutes = -Math.round(date.getTimezoneOffset());
  const [hours, rest] = [Math.floor(Math.abs(minutes) / 60), Math.abs(minutes) % 60].map((part) => String(part).padStart(2, "0"));
  return minutes ? `UTC${minutes < 0 ? "-" : "+"}${hours}:${rest}` : "UTC";
}

/**
 * Local time with its date and UTC offset. Use it for times that someone may have entered in another time zone.
 * @param {string} time RFC 3339
 */
export function zoned(time) {
  const date = new Date(time);
  return `${date.toLocaleString("sv")} ${zone(date)}`;
}

/** RFC 3339 in the browser's zone, such as "2026-11-01T00:00:00+01:00". @param {Date} date */
export function timestamp(date) {
  return date.toLocaleString("sv").replace(" ", "T") + (zone(date).slice("UTC".length) || "Z");
}

/** "in 2 h" or "5 s ago". @param {string} time RFC 3339 */
export function relative(time) {
  const seconds = Math.round((Date.parse(time) - Date.now()) / 1000);
  return seconds < 0 ? `${duration(-seconds)} ago` : `in ${duration(seconds)}`;
}
