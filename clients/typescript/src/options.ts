// The options of a client, and their defaults.

import type { PhalanxError } from "./errors.js";
import { IS_BROWSER } from "./live/crowding.js";
import { checkAtLeast } from "./time.js";

/**
 * Returns the bearer token. Called before each attempt, and every two seconds while a live query runs, so it should
 * cache the token. After a 401, `refresh` is true, and it should return a new token.
 */
export type TokenSource = (request: { refresh: boolean }) => string | undefined | PromiseLike<string | undefined>;

export interface ClientOptions {
  /** The nodes' base URLs, with any path prefix. In a page they may be relative. */
  urls: string | readonly string[];
  token?: string | TokenSource | undefined;
  /** The result of another client's `exportPositions()`, or a comma-separated list of positions. */
  positions?: string | undefined;
  /** Returns integers beyond ±(2^53 − 1) as `bigint`. Without this option, they cause an `unsafe-integer` error. */
  bigint?: boolean | undefined;
  /**
   * Whether commands, batches and transactions are `ordered` unless they specify otherwise. Default true in a browser,
   * where one person makes the calls, and false on a server, whose callers have no order.
   */
  ordered?: boolean | undefined;
  /** Sends writes and fresh reads to their shard's leader, if it is among `urls`. Default true. */
  followLeaders?: boolean | undefined;
  /** How long a call keeps retrying. No new attempt starts after this time. Default 30,000. */
  retryForMs?: number | undefined;
  /** The timeout of one attempt. If the request has a `wait`, the timeout is extended by that much. Default 15,000. */
  timeoutMs?: number | undefined;
  /** The longest pause between attempts, unless `Retry-After` asks for more. Default 5,000. */
  maxBackoffMs?: number | undefined;
  /**
   * A stream reconnects after receiving nothing for this long. The default is three heartbeats: 45,000, or
   * 6,000 for live queries.
   */
  silenceMs?: number | undefined;
  /** How long one attempt waits for a view to reach the client's writes. Default 2,000. */
  viewWaitMs?: number | undefined;
  /** Called with failures that a stream, live query, worker or queue keeps retrying. Default `console.warn`. */
  onError?: ((error: PhalanxError) => void) | undefined;
  /** Replaces the global `fetch`, for example to add headers. It must not retry. */
  fetch?: ((url: string, init: RequestInit) => Promise<Response>) | undefined;
}

export interface CallOptions {
  signal?: AbortSignal | undefined;
}

export interface Settings {
  urls: string[];
  token: string | TokenSource | undefined;
  bigint: boolean;
  ordered: boolean;
  followLeaders: boolean;
  retryForMs: number;
  timeoutMs: number;
  maxBackoffMs: number;
  silenceMs: number;
  liveSilenceMs: number;
  viewWaitMs: number;
  onError: (error: PhalanxError) => void;
  fetch: (url: string, init: RequestInit) => Promise<Response>;
}

export function settingsOf(options: ClientOptions): Settings {
  const { retryForMs = 30_000, timeoutMs = 15_000, maxBackoffMs = 5000, silenceMs = 45_000, viewWaitMs = 2000 } = options;
  checkAtLeast(0, { retryForMs, viewWaitMs });
  checkAtLeast(1, { timeoutMs, maxBackoffMs, silenceMs });
  const urls = [options.urls ?? []].flat().map(baseUrl);
  if (urls.length === 0) throw new TypeError("urls must name at least one node");
  return {
    urls,
    token: options.token,
    bigint: options.bigint ?? false,
    ordered: options.ordered ?? IS_BROWSER,
    followLeaders: options.followLeaders ?? true,
    retryForMs,
    timeoutMs,
    maxBackoffMs,
    silenceMs,
    liveSilenceMs: options.silenceMs ?? 6000,
    viewWaitMs,
    onError: options.onError ?? ((error) => console.warn(`phalanx-client: ${error.message}`)),
    fetch: options.fetch ?? ((url, init) => fetch(url, init)),
  };
}

function baseUrl(text: string, index: number): string {
  try {
    const url = new URL(text, typeof location === "undefined" ? undefined : location.href);
    const isPlain = typeof text === "string" && !url.username && !url.password && !url.search && !url.hash;
    if (isPlain && /^https?:$/.test(url.protocol)) return url.origin + url.pathname.replace(/\/+$/, "");
  } catch {
    // The message below does not quote the URL, which may hold a password.
  }
  throw new TypeError(`urls[${index}] must be an http or https URL without a login, query or fragment`);
}
