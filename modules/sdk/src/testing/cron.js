// Finds the next time of a cron timer, as a node does. A local time is represented as if its zone were UTC.

import { parseCron } from "../../runtime/cron.js";
import { ContractError } from "../../runtime/json.js";
import { zoneName, zoneOffset } from "./zones.js";

const DAY = 86_400_000;
/** The native `Date`, saved because the sandbox replaces the global one. */
const PlainDate = Date;

/**
 * The first occurrence that is later than `after`, in epoch milliseconds.
 * @param {string} cron
 * @param {string} zone
 * @param {number} after
 * @returns {number}
 */
export function nextTime(cron, zone, after) {
  const offsetAt = offsetsOf(zone);
  let first = after;
  for (const local of localTimes(cron, after + offsetAt(after))) {
    first = firstInstant(local, offsetAt);
    if (first > after) break;
  }
  const hour = cron.trim().split(/\s+/).at(-4);
  if (hour !== "*" && hour !== "*/1") return first;
  // If the clocks go back about now, a repeated local time may precede `first`. It has tomorrow's offset.
  const offset = offsetAt(after + DAY);
  for (const local of localTimes(cron, after + offset)) {
    const time = local - offset;
    if (time >= first) break;
    if (offsetAt(time) === offset) return time;
  }
  return first;
}

/**
 * The local times that match `cron` and are later than `start`, in order and without end.
 * @param {string} cron
 * @param {number} start
 * @returns {Generator<number, never>}
 */
function* localTimes(cron, start) {
  const { seconds, minutes, hours, days, months, weekdays } = parseCron(cron);
  for (let day = Math.floor(start / DAY) * DAY; ; day += DAY) {
    const date = new PlainDate(day);
    const isDay = days ? days.includes(date.getUTCDate()) : new PlainDate(day + DAY).getUTCDate() === 1;
    if (!isDay || !months.includes(date.getUTCMonth() + 1) || !weekdays.includes(date.getUTCDay())) continue;
    for (const hour of hours) {
      for (const minute of minutes) {
        for (const second of seconds) {
          const local = day + ((hour * 60 + minute) * 60 + second) * 1000;
          if (local > start) yield local;
        }
      }
    }
  }
}

/**
 * The first instant at which the zone's clocks show the time `local`. If a clock change skips that time, the instant of
 * the change.
 * @param {number} local
 * @param {(time: number) => number} offsetAt
 */
function firstInstant(local, offsetAt) {
  let [high, low] = [local - offsetAt(local - DAY), local - offsetAt(local + DAY)];
  const exact = [high, low].find((time) => time + offsetAt(time) === local);
  if (exact !== undefined) return exact;
  while (high - low > 1) {
    const middle = Math.floor((low + high) / 2);
    if (middle + offsetAt(middle) > local) high = middle;
    else low = middle;
  }
  return high;
}

/**
 * @param {string} zone
 * @returns {(time: number) => number}
 */
function offsetsOf(zone) {
  if (!zoneName(zone)) throw new ContractError(`\`${zone}\` is not an IANA time zone, such as Europe/Berlin`);
  return (time) => zoneOffset(zone, time) * 1000;
}
