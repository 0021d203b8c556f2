// Requests with retries, failover and token refresh. Every request of the library goes through `Call.send`.

import { Credentials, type Token, subjectOf } from "./credentials.js";
import { PhalanxError, isNotServing, isProblem, messageOf, notify, problemError } from "./errors.js";
import { parse, refuseBigInts, trapBigInts } from "./json.js";
import { Leaders } from "./leaders.js";
import { IS_BROWSER, askIfUnanswered } from "./live/crowding.js";
import type { Settings, TokenSource } from "./options.js";
import { Order, type Turn } from "./order.js";
import { PendingCommands } from "./pending.js";
import type { Session } from "./session.js";
import { abortable, backoffMs, onAbort, sleep, startTimer } from "./time.js";
import { isCrossOrigin } from "./url.js";

export interface Request {
  method?: "POST";
  path: string;
  headers?: Record<string, string | undefined>;
  body?: string;
  /** The key for routing to a shard's leader (see `shardKeyOf`). Omitted if any node can answer. */
  shardKey?: string;
  /** How long the node is asked to wait; it is added to the timeout. */
  waitMs?: number | undefined;
  /** A field that a node's reply must have. A reply without it came from something else, such as a captive portal. */
  expects?: string;
  /** If set, the reply must have this media type, and its body is left for the caller to stream. */
  streams?: "text/event-stream" | `text/csv${string}`;
}

export interface Reply {
  body: unknown;
  response: Response;
  timeline: string;
  /** Whether a standby cluster answered. Its positions are invalid on the cluster that it replicates. */
  isStandby: boolean;
  url: string;
  token: string | undefined;
}

export interface CallSettings {
  signal?: AbortSignal | undefined;
  retryForMs?: number;
  timeoutMs?: number;
  token?: TokenSource;
  /** If true, every attempt is sent as the user who started the call. */
  isWrite?: boolean;
}

interface Failure {
  error: PhalanxError;
  /** Whether the attempt may have stored something, or still may. */
  isUncertain?: boolean;
  movesOn?: boolean;
  retryAfterMs?: number;
}

/** Node.js error codes for failing to connect. Browsers expose none. */
const NOT_CONNECTED = new Set(["ECONNREFUSED", "ENOTFOUND", "EAI_AGAIN", "UND_ERR_CONNECT_TIMEOUT"]);
/** Node.js error codes for a rejected certificate. The request was not sent. */
const BAD_CERTIFICATE = [
  /^(ERR_TLS_|ERROR_IN_)?(CERT|CRL)_/,
  /^UNABLE_TO_(GET|DECRYPT|DECODE|VERIFY)_(ISSUER|CERT|CRL|LEAF)/,
  /^(DEPTH_ZERO_)?SELF_SIGNED_CERT/,
  /^(INVALID_CA|INVALID_PURPOSE|PATH_LENGTH_EXCEEDED|HOSTNAME_MISMATCH|UNSPECIFIED)$/,
];
/**
 * If the caller cancels an attempt that has run this much longer than its `wait`, fail over to the next node. The value
 * is just under a second, so that callers with a one-second deadline also fail over.
 */
const OVERDUE_MS = 900;
/**
 * The pause after every URL has answered `standby` or `sealed`. It stays constant, because a longer pause would add to
 * the downtime when switching to a standby.
 */
const SWITCH_PAUSE_MS = 250;

export class Transport {
  readonly settings: Settings;
  readonly session: Session;
  readonly credentials: Credentials;
  readonly pending: PendingCommands;
  readonly leaders: Leaders;
  readonly order = new Order();
  /** The URLs from which this client has read a response, which proves that CORS allows them. */
  readonly reached = new Set<string>();
  /** Called after each accepted write, once the session has its positions. */
  readonly writeListeners = new Set<() => void>();
  #current = 0;

  constructor(settings: Settings, session: Session) {
    this.settings = settings;
    this.session = session;
    this.credentials = new Credentials(settings.token);
    this.pending = new PendingCommands(this.credentials);
    this.leaders = new Leaders(settings);
  }

  get url(): string {
    return this.settings.urls[this.#current] ?? "";
  }

  /** Fails over to the next node, unless another call already has. */
  leave(url: string): void {
    this.leaders.avoid(url);
    if (url !== this.url) return;
    this.#current = (this.#current + 1) % this.settings.urls.length;
    this.leaders.forgetLeaders();
  }

  /** Sends a request whose outcome needs no tracking. Cancellation throws the signal's reason, as `fetch` does. */
  async request(request: Request, settings: CallSettings = {}): Promise<Reply> {
    try {
      return await new Call(this, settings).send(request);
    } catch (error) {
      settings.signal?.throwIfAborted();
      throw error;
    }
  }

  /** Throws for unsafe integers in a read's result. */
  checked<T>(value: T): T {
    if (!this.settings.bigint) refuseBigInts(value);
    return value;
  }

  /** Defers unsafe-integer errors to property access, so that a successful write does not look failed. */
  trapped<T>(value: T): T {
    if (!this.settings.bigint) trapBigInts(value);
    return value;
  }

  /**
   * Whether a long-running task, such as a stream, should retry after this error. A 401 counts if there is a token
   * function, because that may return a valid token later.
   */
  isTransient(error: unknown): error is PhalanxError {
    if (!(error instanceof PhalanxError)) return false;
    const isOfGateway = error.code === "unexpected-response" && (error.status ?? 0) >= 500;
    return error.retryable || isOfGateway || (error.status === 401 && typeof this.credentials.source === "function");
  }

  announceWrite(): void {
    for (const listener of this.writeListeners) listener();
  }

  report(error: PhalanxError): void {
    notify(this.settings.onError, error);
  }

  /** The backoff of a long-running task. */
  pause(failures: number, signal: AbortSignal | undefined): Promise<void> {
    return sleep(backoffMs(failures, this.settings.maxBackoffMs), signal, true);
  }
}

/** The attempts of one call, which share a retry budget and one token refresh. */
export class Call {
  /** Whether an attempt so far may have stored something, or still may. */
  isUncertain = false;
  /** Called with each failure that is retried. */
  onRetry: ((error: PhalanxError) => void) | undefined;
  readonly #transport: Transport;
  readonly #settings: CallSettings;
  #source: Token;
  /** The JWT subject of a write's first token. */
  #subject: string | undefined;
  #sentToken: string | undefined;
  /** Set if this ordered call must fail without being sent, for example because it was superseded. */
  #refusal: PhalanxError | undefined;
  #deadline: number;
  #failures = 0;
  #notServingAnswers = 0;
  #hasSent = false;
  #token: "cached" | "refresh" | "refreshed" = "cached";

  constructor(transport: Transport, settings: CallSettings) {
    this.#transport = transport;
    this.#settings = settings;
    this.#source = transport.credentials.source;
    this.#deadline = performance.now() + (settings.retryForMs ?? transport.settings.retryForMs);
  }

  /** Waits for earlier ordered calls, or until this one is cancelled. The wait does not count toward `retryForMs`. */
  async waitFor({ ready }: Turn): Promise<void> {
    if (!ready) return;
    const since = performance.now();
    // Get the token before waiting, so that the write is tied to the user who is signed in now. Errors are ignored
    // here, because the first attempt reports them.
    this.#nextToken().catch(() => {});
    this.#refusal = await abortable(ready, this.#settings.signal).catch(() => undefined);
    this.#deadline += performance.now() - since;
  }

  /** Returns the first success, or throws the last attempt's `PhalanxError`. */
  async send(request: Request): Promise<Reply> {
    const { signal } = this.#settings;
    if (this.#refusal) throw this.#refusal;
    for (let standbys = 0; ; ) {
      if (signal?.aborted) throw cancelled(signal);
      const url = this.#transport.leaders.urlFor(request.shardKey) ?? this.#transport.url;
      const result = await this.#attempt(url, request);
      if (!("error" in result)) {
        // An open stream never moves to another node. So if a standby answers, try the other URLs first.
        if (!result.isStandby || request.streams !== "text/event-stream" || ++standbys >= this.#transport.settings.urls.length) return result;
        result.response.body?.cancel().catch(() => {});
        continue;
      }

      const { error } = result;
      this.isUncertain ||= result.isUncertain === true;
      if (result.movesOn) this.#transport.leave(url);
      else if (error.status === 429 || error.code === "unexpected-response") this.#transport.leaders.avoid(url);
      if (error.status === 401 && this.#token === "cached" && typeof this.#source === "function") {
        this.#token = "refresh";
        continue;
      }
      if (!error.retryable) throw error;
      this.onRetry?.(error);
      if (!(await this.pause(error, result.retryAfterMs))) throw signal?.aborted ? cancelled(signal) : error;
    }
  }

  /** Waits before the next attempt. Returns false if the budget has no room for one, or the call is cancelled. */
  async pause(error: PhalanxError, retryAfterMs = 0): Promise<boolean> {
    const leftMs = this.#deadline - performance.now();
    const { signal } = this.#settings;
    if (leftMs > retryAfterMs) {
      const pauseMs = retryAfterMs + this.#backoffMs(error);
      if (pauseMs > 0) await sleep(Math.min(pauseMs, leftMs), signal, retryAfterMs === 0);
      if (!signal?.aborted) return true;
    }
    // A browser silently resends a request when a reused connection breaks. The first copy may have been applied even
    // though the client saw only failures.
    this.isUncertain ||= IS_BROWSER && this.#hasSent;
    return false;
  }

  #backoffMs(error: PhalanxError): number {
    const { urls, maxBackoffMs } = this.#transport.settings;
    if (!isNotServing(error)) return backoffMs(++this.#failures, maxBackoffMs);
    // Reset the backoff. During a switch to a standby the old cluster may be down, and failures to reach it would
    // otherwise make the pauses longer and longer.
    this.#failures = 0;
    return ++this.#notServingAnswers % urls.length === 0 ? backoffMs(Infinity, Math.min(SWITCH_PAUSE_MS, maxBackoffMs)) : 0;
  }

  async #attempt(url: string, request: Request): Promise<Reply | Failure> {
    const { signal, timeoutMs = this.#transport.settings.timeoutMs } = this.#settings;
    const attempt = new AbortController();
    const stopListening = onAbort(signal, () => attempt.abort());
    const stopTimer = startTimer(timeoutMs + (request.waitMs ?? 0), () => attempt.abort());
    let isSent = false;
    let overdueAt = Infinity;
    let stopAsking: (() => void) | undefined;
    try {
      const headers = await abortable(this.#headers(request), attempt.signal);
      const { method = "GET", body = null } = request;
      const { fetch } = this.#transport.settings;
      const before = this.#transport.session.timeline;
      isSent = this.#hasSent = true;
      overdueAt = performance.now() + (request.waitMs ?? 0) + OVERDUE_MS;
      // Without `no-store`, Chromium holds a request back while an identical one is unanswered.
      const init = { method, headers, body, signal: attempt.signal, redirect: "manual", cache: "no-store" } as const;
      if (request.streams !== "text/event-stream") stopAsking = askIfUnanswered(url, request.waitMs ?? 0);
      const response = await fetch(url + request.path, init);
      stopAsking?.();
      return await this.#read(url, request, response, before);
    } catch (cause) {
      if (signal?.aborted) return { error: cancelled(signal), isUncertain: isSent, movesOn: performance.now() >= overdueAt };
      if (!isSent) return { error: tokenError(attempt.signal.aborted ? "it did not return in time" : cause) };
      const reason = (cause as { cause?: { code?: string } } | undefined)?.cause?.code;
      const route = routeOf(request);
      const error = attempt.signal.aborted
        ? new PhalanxError("timeout", `${url} did not answer ${route} in time`, { retryable: true })
        : new PhalanxError("unreachable", `no answer from ${url} to ${route}: ${reason ?? messageOf(cause)}${this.#originHint(url)}`, { retryable: true, cause });
      return { error, isUncertain: !isBeforeSending(reason ?? ""), movesOn: true };
    } finally {
      stopAsking?.();
      stopTimer();
      stopListening();
    }
  }

  /** A CORS hint, because browsers report CORS failures like outages. */
  #originHint(url: string): string {
    if (!isCrossOrigin(url) || this.#transport.reached.has(url) || globalThis.navigator?.onLine === false) return "";
    return `; if the node is running, check that its http.allowed_origins includes ${location.origin}`;
  }

  async #nextToken(): Promise<string | undefined> {
    const { credentials } = this.#transport;
    const refresh = this.#token === "refresh";
    if (this.#settings.token) return this.#settings.token({ refresh });
    const { source } = credentials;
    const isRenewed = typeof source === "string" && this.#subject !== undefined && subjectOf(source) === this.#subject;
    if (!this.#settings.isWrite || isRenewed) this.#source = source;
    const token = await credentials.tokenOf(this.#source, refresh);
    const subject = this.#settings.isWrite ? subjectOf(token) : undefined;
    if (subject !== undefined && subject !== (this.#subject ??= subject)) {
      throw new PhalanxError("wrong-principal", "another user has signed in since this write began");
    }
    return token;
  }

  async #headers(request: Request): Promise<Headers> {
    const token = await this.#nextToken();
    this.#sentToken = token;
    if (this.#token === "refresh") this.#token = "refreshed";
    // Validate the token here, because the error thrown by `Headers` would reveal it.
    if (token && !/^[ -~]+$/.test(token)) throw new PhalanxError("token-failed", "the token has a line break or is not ASCII");
    const all = {
      Accept: request.streams ?? "application/json",
      Authorization: token ? `Bearer ${token}` : undefined,
      "Content-Type": request.body === undefined ? undefined : "application/json",
      ...request.headers,
    };
    return new Headers(Object.entries(all).filter((entry): entry is [string, string] => entry[1] !== undefined));
  }

  async #read(url: string, request: Request, response: Response, before: string | undefined): Promise<Reply | Failure> {
    const { status, ok, headers } = response;
    this.#transport.reached.add(url);
    const named = headers.get("Phalanx-Timeline");
    const timeline = named ?? "0";
    const isStandby = headers.has("Phalanx-Standby");
    const isStream = ok && request.streams && headers.get("Content-Type")?.startsWith(request.streams);
    const body = isStream ? undefined : parseIfJson(await response.text());
    const isExpected = typeof body === "object" && body !== null && (!request.expects || request.expects in body);
    if (isStream || (ok && !request.streams && isExpected)) {
      // A standby reports the timeline of the cluster that it replicates, which may be outdated after a restore. Use
      // that timeline only if the session has none yet.
      if (!isStandby || this.#transport.session.timeline === undefined) this.#transport.session.observe(timeline, before);
      if (isStandby) this.#transport.leave(url);
      else this.#transport.leaders.learn(request.shardKey, url, response);
      return { body, response, timeline, isStandby, url, token: this.#sentToken };
    }

    const retryAfterMs = retryAfter(headers.get("Retry-After"));
    const isGateway = status >= 502 && status <= 504;
    if (!ok && isProblem(body) && typeof body.outcome === "string") {
      const failure = { error: problemError(body, status), isUncertain: body.outcome !== "not_applied" };
      if (isNotServing(body)) return { ...failure, movesOn: true };
      if (isStandby) return { ...failure, movesOn: true, retryAfterMs };
      // A missing timeline header usually means timeline 0. But a node also omits the header when it rejects a
      // request's headers. So infer timeline 0 only from a `position-unknown` error.
      if (named !== null || body.code === "position-unknown") this.#transport.session.observe(timeline, before);
      return { ...failure, movesOn: isGateway, retryAfterMs };
    }
    // The response is not from a node. Unless it is a 4xx, a proxy may still have forwarded the request.
    // Status 0 means a redirect.
    const movesOn = isGateway || ok;
    const retryable = movesOn || status === 408 || status === 429;
    const what = status === 0 || (status >= 300 && status < 400) ? "a redirect, which is not followed" : `status ${status}`;
    const message = `${url} answered ${routeOf(request)} with ${what}; this is not a Phalanx response`;
    const error = new PhalanxError("unexpected-response", message, { status, retryable });
    return { error, isUncertain: status < 400 || status >= 500, movesOn, retryAfterMs };
  }
}

/** Names a request in an error, because a proxy may refuse only some routes. */
function routeOf({ method, path }: Request): string {
  return `${method ?? "GET"} ${path.split("?")[0]}`;
}

function isBeforeSending(code: string): boolean {
  return NOT_CONNECTED.has(code) || BAD_CERTIFICATE.some((pattern) => pattern.test(code));
}

function cancelled(signal: AbortSignal): PhalanxError {
  return new PhalanxError("cancelled", "the call was cancelled", { cause: signal.reason });
}

function tokenError(cause: unknown): PhalanxError {
  if (cause instanceof PhalanxError) return cause;
  return new PhalanxError("token-failed", `the token function failed: ${messageOf(cause)}`, { retryable: true, cause });
}

function parseIfJson(text: string): unknown {
  try {
    return parse(text);
  } catch {
    return undefined;
  }
}

/** `Retry-After` is a number of seconds or a date. */
function retryAfter(value: string | null): number {
  if (value === null) return 0;
  return Math.max(0, /^\d+$/.test(value) ? Number(value) * 1000 : Date.parse(value) - Date.now()) || 0;
}
