// The errors of the library. A rejection is a result, not an error.

/** A node's error reply (RFC 9457), or the `error` message of a stream, which guarantees only `code` and `detail`. */
export interface Problem {
  code: string;
  detail: string;
  status?: number;
  retryable?: boolean;
  outcome?: "not_applied" | "applied" | "unknown";
  trace_id?: string;
  [member: string]: unknown;
}

export interface ErrorDetails {
  status?: number | undefined;
  problem?: Problem | undefined;
  retryable?: boolean | undefined;
  cause?: unknown;
}

/** Any failure of a request, a stream or a worker. */
export class PhalanxError extends Error {
  override name = "PhalanxError";
  /**
   * The code of the node's problem, or one of `unreachable`, `timeout`, `unexpected-response`, `cancelled`,
   * `token-failed`, `unsafe-integer`, `wrong-principal`, `wrong-cluster`, `store-failed`, `queue-behind`,
   * `superseded`, `handler-failed` and `lease-ended`.
   */
  readonly code: string;
  /** The HTTP status, if there was a response. */
  readonly status: number | undefined;
  readonly problem: Problem | undefined;
  /** Whether the same call may succeed later. */
  readonly retryable: boolean;

  constructor(code: string, message: string, details: ErrorDetails = {}) {
    super(message, details.cause === undefined ? {} : { cause: details.cause });
    this.code = code;
    this.status = details.status;
    this.problem = details.problem;
    this.retryable = details.retryable ?? false;
  }
}

/**
 * The write failed: none of its attempts has stored anything, and none will. As far as this client knows, no earlier
 * call with the same key has an unknown outcome. If another process may have stored one, the message says so.
 */
export class NotAppliedError extends PhalanxError {
  override name = "NotAppliedError";
  readonly key: string;

  constructor(key: string, last: PhalanxError, mayBeRepeat = false) {
    super(last.code, `not applied${mayBeRepeat ? `, but an earlier call with the key ${key} may be stored` : ""}: ${last.message}`, last);
    this.key = key;
  }
}

/**
 * The write may have been stored, or may be stored later. To find out, send it again with `key`. `code` is the last
 * attempt's error code.
 */
export class UnknownOutcomeError extends PhalanxError {
  override name = "UnknownOutcomeError";
  readonly key: string;

  constructor(key: string, last: PhalanxError) {
    super(last.code, `outcome unknown; to find out, send the request again with the key ${key}: ${last.message}`, last);
    this.key = key;
  }
}

export function isProblem(body: unknown): body is Problem {
  const problem = body as Partial<Problem> | null | undefined;
  return typeof problem?.code === "string" && typeof problem.detail === "string";
}

export function problemError(problem: Problem, status = problem.status): PhalanxError {
  // The node marks these errors as retryable, but the client treats them as the answer. The caller may retry.
  const isAnswer = problem.code === "row-not-found" || problem.code === "sequence-not-reached";
  const retryable = problem.retryable === true && !isAnswer;
  return new PhalanxError(problem.code, `${problem.code}: ${problem.detail}`, { status, problem, retryable });
}

export function hasCode<Code extends string>(error: unknown, code: Code): error is PhalanxError & { code: Code } {
  return error instanceof PhalanxError && error.code === code;
}

/** Whether the error means that the whole cluster is not serving: it is a standby, or was sealed for a switchover. */
export function isNotServing({ code }: { code: string }): boolean {
  return code === "standby" || code === "sealed";
}

export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}

/** Calls an application callback. Exceptions are logged, because they must not end a library loop. */
export function notify<Args extends unknown[]>(listener: ((...args: Args) => void) | undefined, ...args: Args): void {
  try {
    listener?.(...args);
  } catch (error) {
    console.error(error);
  }
}
