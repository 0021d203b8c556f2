// Learns from `Phalanx-Route` which of the client's URLs leads an aggregate's shard.
//
// A URL is chosen only after a `/livez` probe has identified its node, so commands never serve as probes.

import type { Settings } from "./options.js";
import { startTimer } from "./time.js";

const MAX_KEYS = 10_000;
const PROBE_TIMEOUT_MS = 2000;
/** After a URL has been probed or has failed, it is not probed for this long. */
const PROBE_INTERVAL_MS = 10_000;

/** The routing key for an unknown shard. It finds a leader only in one-shard clusters. */
export const ANY_SHARD = "";

/** An aggregate's routing key. */
export function shardKeyOf(aggregate: { type: string; id: string } | undefined): string {
  return aggregate ? `${aggregate.type}/${aggregate.id}` : ANY_SHARD;
}

/**
 * Returns the two keys under which an aggregate's shard may be cached. The first is the aggregate's type, which
 * determines the shard if the type is in `cluster.boundaries`. The second is the partition of its id, or the whole
 * `key` if the id has no partition.
 */
function partsOf(key: string): [byType: string, byId: string] {
  const type = key.slice(0, key.indexOf("/") + 1);
  return [type, /^[^!]*!/.exec(key.slice(type.length))?.[0] ?? key];
}

export class Leaders {
  readonly #settings: Settings;
  /** Cached shards, keyed by a result of `partsOf`. The least recently used entry comes first. */
  readonly #shards = new Map<string, string>();
  /** The name of each shard's leader. */
  readonly #leaders = new Map<string, string>();
  /** Node names by URL. */
  readonly #nodes = new Map<string, string | undefined>();
  readonly #nextProbeAt = new Map<string, number>();
  #hasOneShard = false;
  /** The last seen timeline and shard count, which identify the cluster. */
  #cluster: string | undefined;

  constructor(settings: Settings) {
    this.#settings = settings;
  }

  urlFor(key: string | undefined): string | undefined {
    if (key === undefined) return undefined;
    const [byType, byId] = partsOf(key);
    const shard = this.#hasOneShard ? "0" : (this.#shards.get(byType) ?? this.#shards.get(byId));
    return this.#urlOf(shard && this.#leaders.get(shard));
  }

  /** Records the `Phalanx-Route` header of a successful reply. */
  learn(key: string | undefined, url: string, response: Response): void {
    const { urls, followLeaders } = this.#settings;
    if (key === undefined || !followLeaders || urls.length === 1) return;
    const { node, leader, shard, shards, by } = hintOf(response);
    if (shards) this.#noteCluster(`${response.headers.get("Phalanx-Timeline") ?? 0} ${shards}`);
    // A different node answered, so the URL is a load balancer or its node was replaced.
    if ((this.#nodes.get(url) ?? node) !== node) return this.avoid(url);
    if (!leader || !shard) return;
    this.#hasOneShard = shards === "1";
    this.#leaders.set(shard, leader);
    if (!this.#hasOneShard) {
      if (key === ANY_SHARD) return;
      const [byType, byId] = partsOf(key);
      this.#shards.delete(byType);
      if (by !== "type") this.#shards.delete(byId);
      this.#shards.set(by === "type" ? byType : byId, shard);
      if (this.#shards.size > MAX_KEYS) this.#shards.delete(this.#shards.keys().next().value ?? key);
    }
    if (leader === node || this.#urlOf(leader)) return;
    for (const other of urls) {
      if (other !== url && performance.now() >= (this.#nextProbeAt.get(other) ?? 0)) void this.#probe(other);
    }
  }

  /** Stops choosing `url` until a later probe succeeds. */
  avoid(url: string): void {
    this.#nodes.delete(url);
    this.#nextProbeAt.set(url, performance.now() + PROBE_INTERVAL_MS);
  }

  /** Clears the cached leaders after a failover, because the next URL may belong to another cluster. */
  forgetLeaders(): void {
    this.#leaders.clear();
  }

  /**
   * Resets routing if a different cluster answers. The new cluster has other shards and leaders, and nodes that refused
   * requests as a standby may now accept them.
   */
  #noteCluster(cluster: string): void {
    if ((this.#cluster ?? cluster) !== cluster) {
      for (const known of [this.#shards, this.#leaders, this.#nodes, this.#nextProbeAt]) known.clear();
    }
    this.#cluster = cluster;
  }

  #urlOf(node: string | undefined): string | undefined {
    return node === undefined ? undefined : this.#settings.urls.find((url) => this.#nodes.get(url) === node);
  }

  async #probe(url: string): Promise<void> {
    this.#nextProbeAt.set(url, performance.now() + PROBE_INTERVAL_MS);
    const { fetch } = this.#settings;
    const probe = new AbortController();
    const stopTimer = startTimer(PROBE_TIMEOUT_MS, () => probe.abort());
    try {
      const init = { method: "GET", headers: new Headers(), signal: probe.signal, redirect: "manual", cache: "no-store" } as const;
      const response = await fetch(`${url}/livez`, init);
      this.#nodes.set(url, hintOf(response).node);
      await response.body?.cancel();
    } catch {
      this.#nodes.delete(url);
    } finally {
      stopTimer();
    }
  }
}

function hintOf(response: Response): Partial<Record<"node" | "leader" | "shard" | "shards" | "by", string>> {
  const members = (response.headers.get("Phalanx-Route") ?? "").matchAll(/(\w+)=([^\s,;]+)/g);
  return Object.fromEntries(Array.from(members, (member) => member.slice(1)));
}
