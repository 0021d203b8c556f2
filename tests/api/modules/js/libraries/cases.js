// Functions whose results must be equal in a node, in the test kit and in plain Node.js.

import { TZDate, tzOffset } from "@date-fns/tz";
import { Temporal as Reference } from "@js-temporal/polyfill";
import { addDays } from "date-fns/addDays";
import { format } from "date-fns/format";
import { startOfMonth } from "date-fns/startOfMonth";
import dayjs from "dayjs";
import timezone from "dayjs/plugin/timezone.js";
import utc from "dayjs/plugin/utc.js";
import { EUR, allocate, dinero, toDecimal } from "dinero.js";
import * as Data from "effect/Data";
import * as EffectTime from "effect/DateTime";
import * as Effect from "effect/Effect";
import { DateTime } from "luxon";
import { Temporal } from "temporal-polyfill";

dayjs.extend(utc);
dayjs.extend(timezone);

const HOUR = 3_600_000;
/** A zone, one of its transitions, and a local time that the transition skips or repeats. */
const EDGES = [
  ["Europe/Berlin", "2021-03-28T01:00Z", "2021-03-28T02:30"],
  ["Europe/Berlin", "2021-10-31T01:00Z", "2021-10-31T02:30"],
  ["America/New_York", "2021-03-14T07:00Z", "2021-03-14T02:30"],
  ["US/Eastern", "2021-11-07T06:00Z", "2021-11-07T01:30"],
  ["Europe/London", "2021-10-31T01:00Z", "2021-10-31T01:30"],
  ["America/Sao_Paulo", "2018-11-04T03:00Z", "2018-11-04T00:00"],
  ["Australia/Lord_Howe", "2021-04-03T15:00Z", "2021-04-04T01:45"],
  ["Pacific/Apia", "2011-12-30T10:00Z", "2011-12-30T12:00"],
  ["Asia/Kathmandu", "1985-12-31T18:30Z", "1986-01-01T00:10"],
  ["UTC", "2020-02-29T00:00Z", "2020-02-29T12:00"],
];

const atEdges = (ofInstant, ofLocal) => () =>
  EDGES.flatMap(([zone, edge, local]) => [
    ...[-23.5 * HOUR, -1, 0, 12 * HOUR].map((shift) => ofInstant(Date.parse(edge) + shift, zone).join(" | ")),
    String(ofLocal(local, zone)),
  ]);

const temporal = ({ Instant, PlainDateTime }) =>
  atEdges(
    (time, zone) => {
      const it = Instant.fromEpochMilliseconds(time).toZonedDateTimeISO(zone);
      return [it, it.add({ days: 1 }), it.hoursInDay, it.startOfDay().until(it)];
    },
    (local, zone) => PlainDateTime.from(local).toZonedDateTime(zone),
  );

function seeded(seed) {
  return (below) => (seed = (seed * 48_271) % 2_147_483_647) % below;
}

/** Hashes the comparisons and the result of sorting arrays that are random, nearly ordered, or made of runs. */
export function sorts(seed, lengths) {
  const random = seeded(seed);
  const comparators = [
    (a, b) => a - b,
    (a, b) => (a > b ? -1 : 1),
    (a, b) => (a > b ? 1 : -1),
    (a, b) => a > b,
    (a, b) => (random(40) ? a - b : b - a),
    () => [-1, 0, 1, NaN][random(4)],
  ];
  return lengths.flatMap((length) =>
    comparators.map((compare) => {
      const [noise, period] = [[1, 4, 50, 10_000][random(4)], 1 + random(length + 1)];
      const keys = Array.from({ length }, (_, at) => ((at % period) >> 2) + random(noise));
      let hash = 0;
      const note = (index) => ((hash = Math.imul(hash ^ index, 0x01000193)), keys[index]);
      const indexes = (random(5) ? Array : Int32Array).from(keys.keys());
      indexes[random(2) ? "sort" : "toSorted"]((a, b) => compare(note(a), note(b))).forEach(note);
      indexes.forEach(note);
      return hash;
    }),
  );
}

export const cases = {
  clock: () => [Date.now(), Date(), new Date().toISOString(), DateTime.now().toISO(), dayjs().format(), +TZDate.tz("Asia/Tokyo")],
  luxon: atEdges(
    (time, zone) => {
      const it = DateTime.fromMillis(time, { zone });
      return [it, it.plus({ days: 1 }), it.startOf("month"), it.isInDST, it.toFormat("ccc d LLLL h a ZZ"), it.toLocaleString(DateTime.DATE_HUGE)];
    },
    (local, zone) => DateTime.fromISO(local, { zone }),
  ),
  luxonLocale() {
    const sunday = DateTime.utc(2021, 1, 3);
    const spans = [-61, 0, 100_000].map((minutes) => sunday.plus({ minutes }).diff(sunday));
    const texts = ["negative", "all", "negativeLargestOnly"].flatMap((signMode) => spans.map((it) => it.toFormat("hh:mm", { signMode })));
    return [texts, sunday.localWeekday, sunday.monthLong, sunday.toRelative(), +DateTime.fromFormat("May 25 1982", "LLLL dd yyyy")];
  },
  dateFns: atEdges(
    (time, zone) => {
      const it = new TZDate(time, zone);
      return [it.toISOString(), addDays(it, 1).toISOString(), +startOfMonth(it), format(it, "PPpp xxx")];
    },
    (local, zone) => new TZDate(...local.split(/\D/).map((part, at) => part - (at === 1)), zone).toISOString(),
  ),
  dayjs: atEdges(
    (time, zone) => {
      const it = dayjs(time).tz(zone);
      return [it.format(), it.add(1, "day").format(), +it.startOf("month")];
    },
    (local, zone) => dayjs.tz(local, zone).format(),
  ),
  temporal: temporal(Temporal),
  referenceTemporal: temporal(Reference),
  effectTime: atEdges(
    (time, timeZone) => [EffectTime.formatIsoZoned(EffectTime.add(EffectTime.makeZonedUnsafe(time, { timeZone }), { days: 1 }))],
    (local, timeZone) => EffectTime.formatIsoZoned(EffectTime.makeZonedUnsafe(`${local}Z`, { timeZone, adjustForTimeZone: true })),
  ),
  effect() {
    class Declined extends Data.TaggedError("Declined") {}
    const program = Effect.gen(function* () {
      const now = yield* EffectTime.now;
      const doubled = yield* Effect.forEach(Array(3000).keys(), (it) => Effect.sync(() => it * 2), { concurrency: 2 });
      return yield* new Declined({ at: EffectTime.formatIso(now), last: doubled.at(-1) });
    });
    return Effect.runSync(program.pipe(Effect.catchTag("Declined", ({ at, last }) => Effect.succeed([at, last]))));
  },
  dinero: () => [3, 7, 70].map((count) => allocate(dinero({ amount: 1000, currency: EUR }), Array(count).fill(1)).map((it) => toDecimal(it))),
  sort: () => sorts(1, [0, 1, 2, 3, 5, 10, 22, 63, 64, 65, 129, 200, 300, 500, 777, 1000, 3000]),
  sortWithHoles: () => Object.entries(Object.assign(Array(6), { 1: undefined, 2: 1, 4: 3 }).sort((a, b) => b - a)).join(";"),
  distantTimes: () => [-8.64e15, -7e13, -3e12, 7.5e12, 2.6e14, 8.64e15].map((time) => tzOffset("Asia/Tokyo", new Date(time))),
  zoneNames: () => ["europe/berlin", "Etc/GMT+5", "Asia/Kolkata", "Mars/Olympus", ""].map((zone) => DateTime.fromMillis(0, { zone }).toISO()),
  names() {
    // esbuild renames this class, because luxon also has a `Duration`.
    class Duration {
      minutes = 1;
    }
    return [Duration.name, DateTime.name];
  },
  searchParams() {
    const params = new URLSearchParams("?b=1&a=x+y%2B&b=%C3%A9&&bad=%E9%&=&flag");
    const before = [...params];
    params.set("b", "~!*'() é&=");
    params.append("a", 2);
    params.delete("bad");
    params.sort();
    return [before, `${params}`, params.size, params.has("a", "3"), `${new URLSearchParams({ n: 1 })}`, new URL("http://localhost/?q=a+b").searchParams.get("q")];
  },
};

const berlin = ({ Instant }) => Instant.fromEpochMilliseconds(0).toZonedDateTimeISO("Europe/Berlin");

/** Code that a node and the test kit must refuse: the calling hook, the code, and the expected error text. */
export const refusals = {
  clockInEvolve: ["evolve", () => new Date(), "the current time is not available here"],
  // The library catches the error.
  zoneInEvolve: ["evolve", () => tzOffset("Europe/Berlin", new Date(0)), "time zones are not available here"],
  // luxon must not cache the zone as invalid.
  validationInEvolve: ["evolve", () => DateTime.fromMillis(0, { zone: "Europe/Berlin" }), "is not available here"],
  // In the test kit, this is Node.js's native `Temporal`.
  temporalInEvolve: ["evolve", () => berlin(Temporal).hour, "time zones are not available here"],
  temporalClockInEvolve: ["evolve", () => Temporal.Now.instant(), "the current time is not available here"],
  temporalLocale: ["decide", () => berlin(Temporal).toPlainDate().toLocaleString("de"), "the locale `de`"],
  // In the test kit, this polyfill holds Node.js's native `Intl.DateTimeFormat`.
  referenceTemporalInEvolve: ["evolve", () => berlin(Reference).hour, "time zones are not available here"],
  locale: ["decide", () => DateTime.utc().setLocale("de").toFormat("LLLL"), "the locale `de`"],
  option: ["decide", () => new Date().toLocaleString("en-US", { dateStyle: "full" }), "`dateStyle: full`"],
  combination: ["decide", () => new Intl.DateTimeFormat("en", { year: "numeric", hour: "numeric" }), "the combination"],
  zoneName: ["decide", () => dayjs().tz("America/New_York").offsetName(), "the names of time zones"],
  icuZone: ["decide", () => new Intl.DateTimeFormat("en", { timeZone: "PST" }), "Invalid time zone"],
  number: ["decide", () => 1000n.toLocaleString(), "by locale"],
  currency: ["decide", () => new Intl.NumberFormat("en", { style: "currency", currency: "EUR" }), "numbers with `style`"],
  letters: ["decide", () => "i".toLocaleUpperCase("tr"), "by locale"],
  random: ["decide", () => Math.random(), "Math.random() is not available"],
  global: ["decide", () => (globalThis.kept = 1), "the global `kept` cannot be set"],
  web: ["decide", () => new Headers(), "Headers is not defined"],
  url: ["decide", () => new URL("http://localhost").searchParams.set("a", "b"), "a URL cannot be changed"],
};
