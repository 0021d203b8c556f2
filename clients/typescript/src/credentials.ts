// The client's token, and detection of permission or user changes.

import type { TokenSource } from "./options.js";

export type Token = string | TokenSource | undefined;

export class Credentials {
  /** Counts token changes, ignoring JWTs that differ only in timestamps and id. */
  version = 0;
  /** Counts token changes that may have switched the user. */
  user = 0;
  readonly #listeners = new Set<() => void>();
  #source: Token;
  /** The last known token. `undefined` until the token function has returned for the first time. */
  #seen: { token: string | undefined } | undefined;

  constructor(source: Token) {
    this.#source = source;
    if (typeof source !== "function") this.#seen = { token: source };
  }

  get source(): Token {
    return this.#source;
  }

  /** Calls `listener` after each new `version`. Returns the function that unsubscribes. */
  readonly subscribe = (listener: () => void): (() => void) => {
    this.#listeners.add(listener);
    return () => void this.#listeners.delete(listener);
  };

  set(source: Token): void {
    if (source && typeof source !== "string" && typeof source !== "function") throw new TypeError("a token must be a string or a function");
    if (source === this.#source && typeof source !== "function") return;
    this.#source = source;
    this.#change(typeof source === "function" ? undefined : { token: source });
  }

  /** Returns the token from `source`, which is the current token source or the one that a write started with. */
  async tokenOf(source: Token, refresh: boolean): Promise<string | undefined> {
    if (typeof source !== "function") return source;
    const token = await source({ refresh });
    const isNew = (): boolean => source === this.#source && !grantsTheSame((this.#seen ??= { token }).token, token);
    // Confirm the change with a second call. A slow call may have returned a stale token, and a function that returns a
    // different token each time would restart the streams endlessly.
    if (isNew() && grantsTheSame(await source({ refresh: false }), token) && isNew()) this.#change({ token });
    return token;
  }

  /** Checks for a token change. Errors are left for the next request to report. */
  async check(): Promise<void> {
    await this.tokenOf(this.#source, false).catch(() => {});
  }

  #change(next: { token: string | undefined } | undefined): void {
    const wasSignedOut = this.#seen !== undefined && !this.#seen.token;
    const subject = subjectOf(this.#seen?.token);
    if (!wasSignedOut && (subject === undefined || subject !== subjectOf(next?.token))) this.user++;
    this.version++;
    this.#seen = next;
    for (const listener of Array.from(this.#listeners)) listener();
  }
}

/** The issuer and subject of a JWT as one string, or `undefined` if the token is not a JWT with a subject. */
export function subjectOf(token: string | undefined): string | undefined {
  const claims = claimsOf(token);
  return claims?.sub === undefined ? undefined : JSON.stringify([claims.iss, claims.sub]);
}

/** Whether this is an expired JWT, allowing for a clock that is five seconds slow. */
export function hasExpired(token: string | undefined): boolean {
  return Number(claimsOf(token)?.exp) * 1000 <= Date.now() + 5000;
}

function grantsTheSame(one: string | undefined, other: string | undefined): boolean {
  return one === other || grantOf(one) === grantOf(other);
}

function grantOf(token: string | undefined): string | undefined {
  const claims = claimsOf(token);
  return claims ? JSON.stringify({ ...claims, iat: 0, nbf: 0, exp: 0, jti: 0 }) : token;
}

/** Unverified claims, used only to compare tokens. */
function claimsOf(token: string | undefined): Record<string, unknown> | undefined {
  try {
    const payload = token?.split(".")[1];
    return payload ? JSON.parse(atob(payload.replaceAll("-", "+").replaceAll("_", "/"))) : undefined;
  } catch {
    return undefined;
  }
}
