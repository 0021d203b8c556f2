// Reads a cron expression, in the dialect of `crates/core/src/api/effects/cron.rs`.

import { ContractError } from "./json.js";

const MAX_LENGTH = 200;
const MONTHS = ["JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"];
const WEEKDAYS = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"];
const MONTH_DAYS = [31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];

/**
 * Returns the values that each field of the expression matches, in ascending order, except that weekday 7 becomes 0.
 * `days` is null for `L`, the last day of the month.
 * @param {string} expression
 */
export function parseCron(expression) {
  /** @param {string} why */
  const invalid = (why) => new ContractError(`the cron timer \`${expression.slice(0, MAX_LENGTH)}\` is invalid: ${why}`);
  const parts = expression.toUpperCase().match(/[^ \t\r\n]+/g) ?? [];
  if (expression.length > MAX_LENGTH || ![5, 6].includes(parts.length)) {
    throw invalid(`it must have 5 fields, or 6 with seconds first, in at most ${MAX_LENGTH} bytes`);
  }
  const [weekday = "", month = "", day = "", hour = "", minute = "", second = "0"] = parts.toReversed();
  /** @type {(field: string, min: number, max: number, names?: string[]) => number[]} */
  const read = (field, min, max, names = []) =>
    field
      .split(",")
      .flatMap((item) => {
        const found = valuesOf(item, min, max, names);
        if (found.length === 0) throw invalid(`\`${item}\` is not *, N, A-B, */STEP or A-B/STEP within ${min} to ${max}`);
        return found;
      })
      .toSorted((a, b) => a - b);
  const [days, months] = [day === "L" ? null : read(day, 1, 31), read(month, 1, 12, MONTHS)];
  const weekdays = read(weekday, 0, 7, WEEKDAYS).map((it) => it % 7);
  if (day !== "*" && weekday !== "*") throw invalid("the day of the month or the weekday must be *; to fire on either, set two timers");
  if (months.every((it) => (days?.[0] ?? 1) > (MONTH_DAYS[it - 1] ?? 0))) throw invalid("it matches no date");
  return { seconds: read(second, 0, 59), minutes: read(minute, 0, 59), hours: read(hour, 0, 23), days, months, weekdays };
}

/**
 * Expands one item of a cron field, such as `1-5`, into its values. Returns an empty array if the item is invalid.
 * @param {string} item
 * @param {number} min
 * @param {number} max
 * @param {string[]} names Value names, starting at `min`.
 */
function valuesOf(item, min, max, names) {
  const [, from = "", to = from, every = "1"] = /^(\w+)(?:-(\w+)(?:\/(\d+))?)?$/.exec(item.replace(/^\*(?=$|\/)/, `${min}-${max}`)) ?? [];
  /** @param {string} text */
  const value = (text) => (/^\d+$/.test(text) ? Number(text) : min + names.indexOf(text));
  const endsWeek = names === WEEKDAYS && to === "SUN" && from !== to;
  const [first, last, step] = [value(from), endsWeek ? 7 : value(to), Number(every)];
  if (first < min || last < first || last > max || step < 1 || step > max) return [];
  return Array.from({ length: Math.floor((last - first) / step) + 1 }, (_, index) => first + index * step);
}
