// Turns two scrapes of /metrics into rates and a latency.

const COMMAND_ROUTE = 'route="/v1/aggregates/{type}/{id}/commands/{command}"';

/** @typedef {{time: number, commands: number, rejections: number, buckets: Map<number, number>}} Scrape */

/** @param {string} text Prometheus' text format. @returns {Scrape} */
export function scrape(text) {
  const found = { time: Date.now(), commands: 0, rejections: 0, buckets: new Map() };
  for (const line of text.split("\n")) {
    const value = Number(line.slice(line.lastIndexOf(" ") + 1));
    if (line.startsWith("phalanx_commands_total{") && !line.includes('aggregate_type="_')) {
      found.commands += value;
      if (line.includes('outcome="rejected"')) found.rejections += value;
    } else if (line.startsWith("phalanx_http_request_duration_seconds_bucket{") && line.includes(COMMAND_ROUTE)) {
      found.buckets.set(Number(/le="([^"]+)"/.exec(line)?.[1]?.replace("+Inf", "Infinity")), value);
    }
  }
  return found;
}

/** Interpolates within a bucket, as Prometheus does. @param {Scrape} before @param {Scrape} now @param {number} share */
function quantile(before, now, share) {
  const added = (/** @type {number} */ bound) => (now.buckets.get(bound) ?? 0) - (before.buckets.get(bound) ?? 0);
  const rank = added(Infinity) * share;
  if (rank <= 0) return null;
  let lower = 0;
  for (const upper of now.buckets.keys()) {
    if (upper === Infinity) break;
    if (added(upper) >= rank) return lower + ((upper - lower) * (rank - added(lower))) / (added(upper) - added(lower));
    lower = upper;
  }
  return lower;
}

/** Null if the node has restarted in between. @param {Scrape} before @param {Scrape} now */
export function rates(before, now) {
  const seconds = (now.time - before.time) / 1000;
  if (seconds <= 0 || now.commands < before.commands) return null;
  return {
    commands: (now.commands - before.commands) / seconds,
    rejections: (now.rejections - before.rejections) / seconds,
    latency: quantile(before, now, 0.99),
  };
}
