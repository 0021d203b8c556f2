// Polls the node for as long as the console is open, so that the health status and the charts' data are kept when the
// user moves to another page.

import { ApiError, describe, send } from "../lib/api.js";
import { WINDOW_MS } from "../lib/chart.js";
import { parse } from "../lib/json.js";
import { poll } from "../lib/live.js";
import { rates } from "./metrics.js";
import { may } from "./session.js";

/** @import { Activity, Cluster, Projections, Shard } from "../lib/types.js" */
/** @import { Report } from "../views/doctor.js" */
/** @import { Reading } from "./metrics.js" */

/** The polling interval for the doctor, which asks every member and every shard's leader. */
const SLOW_INTERVAL_MS = 5000;
const TIMEOUT_MS = 8000;
const MAX_MOVES = 8;

/**
 * @typedef {object} Status
 * @property {{checks: {check: string, ok: boolean, reason?: string}[]}} [readiness]
 * @property {Cluster} [cluster]
 * @property {{shards: Shard[]}} [shards]
 * @property {Projections} [projections]
 * @property {Report} [health]
 */

/** Fires `update` after each poll. */
export const monitor = Object.assign(new EventTarget(), {
  /** The latest responses. @type {Status} */
  status: {},
  /** The error of each part whose last poll failed. @type {Map<keyof Status, string>} */
  errors: new Map(),
  /** @type {{time: number, commands: number | null, rejections: number | null, latency: number | null, lag: number | null}[]} */
  samples: [],
  /** The ids of the members that are missing from the last sample. @type {number[]} */
  missing: [],
  /** @type {number | null} */
  eventsPerSecond: null,
  /** The sum of all shards' positions at the last sample. @type {number | null} */
  committed: null,
  /** Leader changes, newest first. @type {{time: string, shard: number, from: number, to: number}[]} */
  moves: [],
});

/** "standby" or "sealed" if the whole cluster refuses commands for that reason; otherwise undefined. */
export function idleMode() {
  const checks = monitor.status.readiness?.checks ?? [];
  return /** @type {const} */ (["standby", "sealed"]).find((mode) => checks.some(({ check, ok }) => check === mode && !ok));
}

/** @param {string} target */
async function read(target) {
  return (await send(target, { signal: AbortSignal.timeout(TIMEOUT_MS) })).text();
}

/** @returns {Promise<Reading>} */
async function readActivity() {
  // Stamp the sample with the time of the request, not of the response. A hung member delays the response, but the
  // other members are sampled immediately.
  const time = Date.now();
  return { time, .../** @type {Activity} */ (parse(await read("/v1/cluster/activity"))) };
}

/** @param {keyof Status} part @param {string} target */
async function update(part, target) {
  try {
    const answer = await read(target).then(parse, (error) => {
      if (error instanceof ApiError && error.problem.checks) return error.problem;
      throw error;
    });
    Object.assign(monitor.status, { [part]: answer });
    monitor.errors.delete(part);
  } catch (error) {
    monitor.errors.set(part, describe(error));
  }
}

/** @param {Map<number, number>} leaders The last known leader of each shard. */
function recordMoves(leaders) {
  for (const { shard, leader } of monitor.status.shards?.shards ?? []) {
    if (leader === null) continue;
    const from = leaders.get(shard) ?? leader;
    if (from !== leader) monitor.moves.unshift({ time: new Date().toISOString(), shard, from, to: leader });
    leaders.set(shard, leader);
  }
  monitor.moves.splice(MAX_MOVES);
}

/** @param {Reading | null} before @param {Reading | null} now */
function recordSample(before, now) {
  const views = monitor.errors.has("projections") ? undefined : monitor.status.projections?.projections;
  const lags = [...(views ?? []).map((view) => view.lag.seconds), ...(now?.nodes ?? []).map((node) => node.view_lag_seconds)];
  const lag = lags.length ? Math.max(...lags) : null;
  monitor.missing = now?.missing ?? [];
  const time = Date.now();
  const committed = views?.[0]?.shards.reduce((sum, shard) => sum + shard.committed, 0) ?? null;
  const seconds = (time - (monitor.samples.at(-1)?.time ?? time)) / 1000;
  monitor.eventsPerSecond = committed !== null && monitor.committed !== null && seconds > 0 ? Math.max(0, committed - monitor.committed) / seconds : null;
  monitor.committed = committed;
  monitor.samples = monitor.samples.filter((sample) => time - sample.time < WINDOW_MS);
  monitor.samples.push({ time, lag, commands: null, rejections: null, latency: null, ...(before && now && rates(before, now)) });
}

/** @param {AbortSignal} signal */
export function startMonitor(signal) {
  Object.assign(monitor, { status: {}, errors: new Map(), samples: [], moves: [] });
  const leaders = new Map();
  /** @type {Reading | null} */
  let before = null;
  poll(signal, async () => {
    const [now] = await Promise.all([
      may("metrics") ? readActivity().catch(() => null) : null,
      update("readiness", "/readyz?verbose"),
      may("operate") && Promise.all([
        update("cluster", "/v1/cluster"),
        update("shards", "/v1/shards"),
        update("projections", "/v1/projections"),
      ]),
    ]);
    recordMoves(leaders);
    // Skip a sample taken within a second of the last one, which is too soon to compute a rate. User actions trigger
    // such extra polls.
    if (!before || !now || now.time - before.time >= 1000) {
      recordSample(before, now);
      before = now;
    }
    monitor.dispatchEvent(new Event("update"));
  });
  if (!may("operate")) return;
  poll(signal, async () => {
    await update("health", "/v1/doctor?health_only=true");
    monitor.dispatchEvent(new Event("update"));
  }, SLOW_INTERVAL_MS);
}
