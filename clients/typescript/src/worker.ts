// A pull consumer: it leases a batch, handles each aggregate's events in order, and acknowledges the batch.
//
// An acknowledgement covers a whole batch. So if a handler keeps failing, the worker lets the lease expire and pulls
// other aggregates meanwhile. The node then redelivers the events in smaller batches to isolate the failing one, and
// finally parks its aggregate, which stops that aggregate's deliveries until an operator intervenes.

import { PhalanxError, hasCode, messageOf } from "./errors.js";
import { Handle } from "./handle.js";
import type { CallOptions } from "./options.js";
import { backoffMs, checkAtLeast, duration, sleep, startTimer } from "./time.js";
import type { CallSettings, Transport } from "./transport.js";
import type { CloudEvent } from "./types.js";
import { segment, withQuery } from "./url.js";

/**
 * Throw this in a handler to give up on an event. The subscription then delivers no more events of that aggregate until
 * an operator retries or skips the event.
 */
export class Refusal extends Error {
  override name = "Refusal";
}

/** `signal` aborts when the lease ends; another worker may then get the event. */
export type Handler<E> = (event: E, context: { signal: AbortSignal; attempt: number }) => unknown;

export interface WorkOptions extends CallOptions {
  /** The maximum number of events in a batch. Default 100. */
  limit?: number | undefined;
  /** The lease, which is extended while the handler works. Default 30,000. */
  leaseMs?: number | undefined;
  /** How many aggregates are handled concurrently. Default 1. */
  concurrency?: number | undefined;
  /**
   * How many times the handler is tried for an event in one delivery. After that, the event waits to be
   * redelivered. Default 3.
   */
  attempts?: number | undefined;
  /** The lease is given up if one call of the handler takes longer. Default 600,000. */
  handlerTimeoutMs?: number | undefined;
}

interface Batch {
  events: CloudEvent[];
  ack_token: string | null;
}

const PULL_WAIT_MS = 20_000;

export class Subscription extends Handle {
  readonly #transport: Transport;
  readonly #path: string;

  /** @internal */
  constructor(transport: Transport, name: string) {
    super();
    this.#transport = transport;
    this.#path = `/v1/subscriptions/${segment(name)}`;
  }

  /**
   * Calls `handler` at least once for each event. When the signal aborts, it finishes the current batch and resolves.
   * Failures that are retried are reported to the client's `onError`.
   *
   * @throws `PhalanxError` for a permanent failure, such as `unknown-subscription` or `forbidden`.
   */
  async work<E extends CloudEvent = CloudEvent>(handler: Handler<E>, options: WorkOptions = {}): Promise<void> {
    const { signal, limit = 100, leaseMs = 30_000, concurrency = 1, attempts = 3, handlerTimeoutMs = 600_000 } = options;
    checkAtLeast(1, { limit, leaseMs, concurrency, attempts, handlerTimeoutMs });
    const path = withQuery(`${this.#path}/pull`, { wait: duration(PULL_WAIT_MS), limit, lease: duration(leaseMs) });
    const pull = { method: "POST", path, waitMs: PULL_WAIT_MS, expects: "events" } as const;
    for (let failures = 0; !signal?.aborted; ) {
      try {
        const { events, ack_token } = (await this.#transport.request(pull, { signal })).body as Batch;
        failures = 0;
        if (ack_token === null) {
          // Avoid a busy loop: a stopping node answers immediately.
          await this.#transport.pause(0, signal);
          continue;
        }
        const lease = new Lease(this.#transport, this.#path, ack_token, leaseMs);
        const rules = { concurrency, attempts, handlerTimeoutMs };
        await new Delivery(this.#transport, lease, handler as Handler<CloudEvent>, rules).run(events);
      } catch (error) {
        if (signal?.aborted && error === signal.reason) return;
        if (!this.#transport.isTransient(error)) throw error;
        this.#transport.report(error);
        await this.#transport.pause(++failures, signal);
      }
    }
  }
}

/** A batch's lease, renewed until released. */
class Lease {
  readonly #transport: Transport;
  readonly #path: string;
  readonly #token: string;
  readonly #ms: number;
  readonly #ended = new AbortController();
  #until = 0;
  #stopTimer: (() => void) | undefined;

  constructor(transport: Transport, path: string, token: string, ms: number) {
    this.#transport = transport;
    this.#path = path;
    this.#token = token;
    this.#ms = ms;
    this.#renew(performance.now());
    void this.#keep();
  }

  get signal(): AbortSignal {
    return this.#ended.signal;
  }

  /** Whether the lease is still valid. Checks the clock, because a handler that blocks the thread delays the timer. */
  isHeld(): boolean {
    if (performance.now() >= this.#until) this.end("it expired");
    return !this.signal.aborted;
  }

  end(reason: string): void {
    if (this.signal.aborted) return;
    const error = new PhalanxError("lease-ended", `the lease on a batch ended, so the batch will be delivered again: ${reason}`);
    this.release(error);
    this.#transport.report(error);
  }

  release(reason?: unknown): void {
    this.#stopTimer?.();
    this.#ended.abort(reason);
  }

  async acknowledge(refused: string[]): Promise<void> {
    try {
      await this.#post("ack", refused.length > 0 ? { refused } : {}, {});
    } catch (error) {
      // A stale token means that an earlier ack succeeded, or the batch will be redelivered.
      if (!hasCode(error, "stale-ack-token")) throw error;
    }
  }

  #renew(since: number): void {
    this.#until = since + this.#ms;
    this.#stopTimer?.();
    this.#stopTimer = startTimer(this.#until - performance.now(), () => this.end("it expired"));
  }

  async #keep(): Promise<void> {
    const { signal } = this;
    // Short enough to try another node within the lease.
    const timeoutMs = Math.min(this.#transport.settings.timeoutMs, this.#ms / 3);
    for (let failures = 0; !signal.aborted; ) {
      await sleep(this.#until - performance.now() - (this.#ms * 2) / 3, signal);
      const sentAt = performance.now();
      try {
        await this.#post("extend", {}, { signal, timeoutMs, retryForMs: this.#ms });
        failures = 0;
        if (!signal.aborted) this.#renew(sentAt);
      } catch (error) {
        if (this.#transport.isTransient(error)) await this.#transport.pause(++failures, signal);
        else this.end(messageOf(error));
      }
    }
  }

  #post(action: string, fields: object, settings: CallSettings): Promise<unknown> {
    const body = JSON.stringify({ ack_token: this.#token, ...fields });
    return this.#transport.request({ method: "POST", path: `${this.#path}/${action}`, body }, settings);
  }
}

interface Rules {
  concurrency: number;
  attempts: number;
  handlerTimeoutMs: number;
}

/** The handling of one batch. */
class Delivery {
  readonly #transport: Transport;
  readonly #lease: Lease;
  readonly #handler: Handler<CloudEvent>;
  readonly #rules: Rules;

  constructor(transport: Transport, lease: Lease, handler: Handler<CloudEvent>, rules: Rules) {
    this.#transport = transport;
    this.#lease = lease;
    this.#handler = handler;
    this.#rules = rules;
  }

  async run(events: CloudEvent[]): Promise<void> {
    const byAggregate = new Map<string, CloudEvent[]>();
    for (const event of events) byAggregate.set(event.source, [...(byAggregate.get(event.source) ?? []), event]);
    const waiting = [...byAggregate.values()];
    const refused: string[] = [];
    let isComplete = true;
    const handleAggregates = async (): Promise<void> => {
      for (let run = waiting.shift(); run; run = waiting.shift()) {
        for (const event of run) {
          const result = await this.#handle(this.#transport.trapped(event));
          if (result === "refused") refused.push(event.id);
          if (result === "failed") isComplete = false;
          if (result !== "handled") break;
        }
      }
    };
    await Promise.all(Array.from({ length: Math.min(this.#rules.concurrency, waiting.length) }, handleAggregates));
    this.#lease.release();
    if (isComplete) await this.#lease.acknowledge(refused);
  }

  async #handle(event: CloudEvent): Promise<"handled" | "refused" | "failed"> {
    const { attempts, handlerTimeoutMs } = this.#rules;
    const { signal } = this.#lease;
    const name = `event ${event.id} of ${event.source}`;
    for (let attempt = 1; this.#lease.isHeld(); attempt++) {
      const stopTimer = startTimer(handlerTimeoutMs, () => this.#lease.end(`the handler is still busy with ${name} after handlerTimeoutMs`));
      try {
        await this.#handler(event, { signal, attempt });
        return "handled";
      } catch (cause) {
        if (cause instanceof Refusal) return "refused";
        const next = attempt < attempts ? "" : "; its batch will be delivered again once the lease expires";
        const message = `the handler failed on ${name} (attempt ${attempt} of ${attempts}${next}): ${messageOf(cause)}`;
        this.#transport.report(new PhalanxError("handler-failed", message, { cause, retryable: true }));
      } finally {
        stopTimer();
      }
      if (attempt >= attempts) break;
      await sleep(backoffMs(attempt, this.#transport.settings.maxBackoffMs), signal);
    }
    return "failed";
  }
}
