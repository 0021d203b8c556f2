// What a client remembers: the positions of its writes, the idempotency keys whose outcome is unknown, and the
// timelines of its sequence numbers.
//
// Restoring a backup starts a new timeline, in which the sequence numbers of lost events are reused. So an `ifMatch`
// condition is sent with the timeline on which its number was read, which may not be the newest one.

import { hasCode } from "./errors.js";

/** A sequence number with its timeline, for `ifMatch`. It is plain text, so it can be stored or sent to a page. */
export type Version = `${number}@${string}`;

/**
 * The expected version of an aggregate. Pass a `version` string (which may come from a form), a view row that has a
 * `sequence_number`, or a plain sequence number. 0 means "does not exist".
 */
export type Condition = string | { sequence_number: number | bigint } | number;

export interface Expected {
  sequenceNumber: number;
  /** Absent for "does not exist", which means the same on every timeline. */
  timeline: string | undefined;
}

interface Written {
  position: string;
  timeline: string;
}

interface Known {
  written?: Written | undefined;
  /** The highest sequence number returned to the application, with its timeline. */
  given?: { sequenceNumber: number; timeline: string } | undefined;
}

const MAX_AGGREGATES = 10_000;
const MAX_KEYS_IN_DOUBT = 10_000;
/** Caps the per-aggregate data in an export, so that a 4 kB cookie also holds the positions of 64 shards. */
const MAX_EXPORTED_AGGREGATE_CHARS = 1200;
const POSITION = /^\d+:\d+$/;

/** Whether the node refused the positions in `after`. If the shard count has changed, the error may be `invalid-query`. */
export function refusesPositions(error: unknown): boolean {
  return hasCode(error, "position-unknown") || (hasCode(error, "invalid-query") && error.problem?.parameter === "after");
}

/** The highest position of each shard. */
export class Positions {
  readonly #numbers = new Map<string, bigint>();

  /** Merges in a comma-separated list of positions, keeping the highest one for each shard. */
  add(positions: string): this {
    for (const position of positions.split(",").filter(Boolean)) {
      if (!POSITION.test(position)) throw new TypeError(`"${position}" is not a position`);
      const [shard = "", digits = ""] = position.split(":");
      const number = BigInt(digits);
      if (number > (this.#numbers.get(shard) ?? 0n)) this.#numbers.set(shard, number);
    }
    return this;
  }

  /** Whether all the comma-separated positions have been reached. */
  covers(positions: string): boolean {
    return [...new Positions().add(positions).#numbers].every(([shard, number]) => number <= (this.#numbers.get(shard) ?? 0n));
  }

  toString(): string {
    return Array.from(this.#numbers, ([shard, number]) => `${shard}:${number}`).join(",");
  }
}

export class Session {
  /** The timeline of the latest answer. */
  #timeline: string | undefined;
  /** The previous timeline, once the client has noticed a restore. */
  #previous: string | undefined;
  /** The positions of this client's writes. Keyed by timeline, so that those lost in a restore can be dropped separately. */
  readonly #positions = new Map<string, Positions>();
  /** What the client knows about each aggregate, keyed by `type/id`. The least recently used entry comes first. */
  readonly #aggregates = new Map<string, Known>();
  readonly #rowTimelines = new WeakMap<object, string>();
  /**
   * Idempotency keys with unknown outcomes, oldest first. A later success with the same key does not remove it, because
   * that request may have targeted another aggregate.
   */
  readonly #keysInDoubt = new Set<string>();

  get timeline(): string | undefined {
    return this.#timeline;
  }

  /**
   * Records the timeline of a response. `before` is the session's timeline when the request was sent. It identifies
   * late responses from before a restore, which must not switch the session back to the old timeline.
   */
  observe(timeline: string, before?: string): void {
    if (timeline === this.#timeline || (timeline === this.#previous && before !== this.#timeline)) return;
    [this.#previous, this.#timeline] = [this.#timeline, timeline];
  }

  wrote(positions: string, timeline: string): void {
    this.#positions.set(timeline, (this.#positions.get(timeline) ?? new Positions()).add(positions));
  }

  wroteTo(aggregate: string, position: string, timeline: string): void {
    this.wrote(position, timeline);
    const known = this.#touch(aggregate);
    const earlier = known.written?.timeline === timeline ? known.written.position : "";
    known.written = { position: String(new Positions().add(earlier).add(position)), timeline };
  }

  /**
   * Records which timeline a sequence number came from, when the number is returned to the application. Only a higher
   * number or a fresh read replaces that record, because after a restore the application may still hold the same number
   * from the old timeline.
   */
  gave(aggregate: string, sequenceNumber: number, timeline: string, isFreshRead = false): Version {
    const known = this.#touch(aggregate);
    const { given } = known;
    if (!given || given.sequenceNumber < sequenceNumber || (isFreshRead && given.timeline !== timeline)) {
      known.given = { sequenceNumber, timeline };
    }
    return `${sequenceNumber}@${timeline}`;
  }

  gaveRow(row: object, timeline: string): void {
    this.#rowTimelines.set(row, timeline);
  }

  /** Notes that an attempt with this key may have stored something, or still may. */
  doubt(key: string): void {
    this.#keysInDoubt.delete(key);
    this.#keysInDoubt.add(key);
    if (this.#keysInDoubt.size > MAX_KEYS_IN_DOUBT) this.#keysInDoubt.delete(this.#keysInDoubt.values().next().value ?? "");
  }

  isInDoubt(key: string): boolean {
    return this.#keysInDoubt.has(key);
  }

  /** The `after` parameter for view reads. */
  after(): string {
    const all = new Positions();
    for (const positions of this.#positions.values()) all.add(String(positions));
    return String(all);
  }

  positionOf(aggregate: string): string | undefined {
    return this.#aggregates.get(aggregate)?.written?.position || undefined;
  }

  /** Drops the positions of all timelines but the current one. */
  dropOldPositions(): void {
    this.#drop((timeline) => timeline !== this.#timeline);
  }

  /** Runs `read`, which sends the positions in `after`. If they are refused, drops the lost ones and rethrows. */
  async reading<T>(after: string | undefined, read: () => Promise<T>): Promise<T> {
    const timelines = [...this.#positions.keys()];
    try {
      return await read();
    } catch (error) {
      if (after && refusesPositions(error)) {
        // If the client has positions from an earlier timeline, a restore may have lost them, so drop those. If it has
        // none, the client must have reached another cluster or a copied data directory, so drop all positions.
        if (timelines.some((timeline) => timeline !== this.#timeline)) this.dropOldPositions();
        else this.#drop(() => true);
      }
      throw error;
    }
  }

  expect(aggregate: string, condition: Condition): Expected {
    const version = typeof condition === "string" ? /^(\d+)@(\d+)$/.exec(condition) : null;
    const isRow = typeof condition === "object" && condition !== null;
    const sequenceNumber = version ? Number(version[1]) : isRow ? condition.sequence_number : condition;
    if (typeof sequenceNumber !== "number" || !Number.isSafeInteger(sequenceNumber) || sequenceNumber < 0) {
      throw new TypeError("ifMatch takes a version, a row with a sequence_number, or a sequence number");
    }
    if (sequenceNumber === 0) return { sequenceNumber, timeline: undefined };
    // Vue proxies rows in its state; `__v_raw` is the original.
    const exact = isRow ? this.#rowTimelines.get(Reflect.get(condition, "__v_raw") ?? condition) : version?.[2];
    return { sequenceNumber, timeline: exact ?? this.#timelineOf(aggregate, sequenceNumber) };
  }

  /**
   * Returns the oldest timeline of these `ifMatch` conditions. Sending that one makes the node refuse the whole request
   * if any condition is outdated.
   */
  timelineFor(conditions: (Expected | undefined)[]): string | undefined {
    const timelines = conditions.flatMap((expected) => expected?.timeline ?? []);
    // Timeline numbers increase with each restore.
    return timelines.reduce<string | undefined>((a, b) => (a !== undefined && BigInt(a) <= BigInt(b) ? a : b), undefined);
  }

  /** Serializes the session as base64url, so that it can be stored in a cookie. */
  export(): string {
    const aggregates: [string, Known][] = [];
    let chars = 0;
    for (const entry of [...this.#aggregates].slice(-MAX_EXPORTED_AGGREGATE_CHARS / 50)) {
      aggregates.push(entry);
      chars += JSON.stringify(entry).length;
      while (chars > MAX_EXPORTED_AGGREGATE_CHARS) chars -= JSON.stringify(aggregates.shift()).length;
    }
    const positions = Array.from(this.#positions, ([timeline, list]) => [timeline, String(list)]);
    const text = JSON.stringify([this.#timeline, this.#previous, positions, aggregates]);
    return btoa(text).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
  }

  static import(token: string): Session {
    type Exported = [string | null, string | null, [string, string][], [string, Known][]];
    const session = new Session();
    try {
      if (token.includes(":")) {
        session.wrote(token, "0");
        return session;
      }
      const text = atob(token.replaceAll("-", "+").replaceAll("_", "/"));
      const [current, previous, positions, aggregates] = JSON.parse(text) as Exported;
      for (const timeline of [previous, current]) if (timeline !== null) session.observe(checkTimeline(timeline));
      for (const [timeline, list] of positions) session.wrote(list, checkTimeline(timeline));
      for (const [aggregate, { written, given }] of aggregates) {
        if (!/^[!-~]+$/.test(aggregate)) throw new TypeError("an aggregate's name is not ASCII");
        if (written) session.wroteTo(aggregate, written.position, checkTimeline(written.timeline));
        if (given) session.gave(aggregate, Number(given.sequenceNumber), checkTimeline(given.timeline));
      }
    } catch (cause) {
      throw new TypeError("positions must come from exportPositions(), or be a list such as 0:17,3:908", { cause });
    }
    return session;
  }

  /**
   * Guesses the timeline of a sequence number that was passed without one. After a restore, it assumes the old
   * timeline, unless the client has since returned this number or a higher one to the application.
   */
  #timelineOf(aggregate: string, sequenceNumber: number): string {
    const current = (this.#timeline ??= "0");
    const given = this.#aggregates.get(aggregate)?.given;
    // A number below `given` may come from another timeline. A wrong guess is harmless, because the aggregate is
    // already past that number, so the condition fails anyway.
    if (given && sequenceNumber <= given.sequenceNumber) return given.timeline;
    return this.#previous ?? current;
  }

  #drop(isLost: (timeline: string) => boolean): void {
    for (const timeline of this.#positions.keys()) if (isLost(timeline)) this.#positions.delete(timeline);
    for (const known of this.#aggregates.values()) {
      if (known.written && isLost(known.written.timeline)) known.written = undefined;
    }
  }

  #touch(aggregate: string): Known {
    const known = this.#aggregates.get(aggregate) ?? {};
    this.#aggregates.delete(aggregate);
    this.#aggregates.set(aggregate, known);
    if (this.#aggregates.size > MAX_AGGREGATES) this.#aggregates.delete(this.#aggregates.keys().next().value ?? "");
    return known;
  }
}

function checkTimeline(timeline: unknown): string {
  if (typeof timeline === "string" && /^\d+$/.test(timeline)) return timeline;
  throw new TypeError("a timeline is not a number");
}
