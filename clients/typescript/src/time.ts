// Timers, cancellation, and page wake-up events.

/** The longest delay that `setTimeout` keeps; a longer one would fire at once. */
const MAX_TIMER_MS = 2 ** 31 - 1;

export function startTimer(ms: number, action: () => void): () => void {
  // A deadline may have passed, and Node.js prints a warning for a negative delay.
  const timer = setTimeout(action, Math.min(Math.max(ms, 0), MAX_TIMER_MS));
  return () => clearTimeout(timer);
}

/** Calls `action` when the signal aborts, or now if it has. Returns the function that stops listening. */
export function onAbort(signal: AbortSignal | undefined, action: () => void): () => void {
  if (signal?.aborted) action();
  signal?.addEventListener("abort", action, { once: true });
  return () => signal?.removeEventListener("abort", action);
}

/** Calls `action` when a tab becomes visible, is thawed or goes online. Outside a browser it never does. */
export function onWake(action: () => void): () => void {
  if (typeof addEventListener !== "function") return () => {};
  const listening = new AbortController();
  const options = { signal: listening.signal };
  addEventListener("online", action, options);
  if (typeof document !== "undefined") {
    document.addEventListener("resume", action, options);
    document.addEventListener("visibilitychange", () => document.visibilityState === "visible" && action(), options);
  }
  return () => listening.abort();
}

/**
 * Calls `action` now, and again whenever the tab is hidden or shown, until the signal aborts. Without a `document`, as
 * in Node.js, `isHidden` is false.
 */
export function watchVisibility(signal: AbortSignal, action: (isHidden: boolean) => void): void {
  const page = typeof document === "undefined" ? undefined : document;
  const tell = (): void => action(page?.visibilityState === "hidden");
  page?.addEventListener("visibilitychange", tell, { signal });
  if (!signal.aborted) tell();
}

/** Resolves after `ms`, or earlier if the signal aborts or, with `endsOnWake`, the tab wakes. */
export async function sleep(ms: number, signal?: AbortSignal, endsOnWake = false): Promise<void> {
  const stops: (() => void)[] = [];
  await new Promise<void>((resolve) => {
    stops.push(startTimer(ms, resolve), onAbort(signal, resolve));
    if (endsOnWake) stops.push(onWake(() => resolve()));
  });
  for (const stop of stops) stop();
}

/** Settles like `promise`, or rejects with the signal's reason. */
export function abortable<T>(promise: T | PromiseLike<T>, signal: AbortSignal | undefined): Promise<T> {
  return new Promise((resolve, reject) => {
    const stop = onAbort(signal, () => reject(signal?.reason));
    Promise.resolve(promise).then(resolve, reject).finally(stop);
  });
}

/** The pause after consecutive failures. It starts at 100 ms and doubles up to `maxMs`. Jitter shortens it by up to half. */
export function backoffMs(failures: number, maxMs: number): number {
  return Math.min(maxMs, 50 * 2 ** failures) * (1 - Math.random() / 2);
}

export function checkAtLeast(least: number, options: Record<string, number | undefined>): void {
  for (const [name, value] of Object.entries(options)) {
    if (value !== undefined && !(typeof value === "number" && value >= least)) {
      throw new RangeError(`${name} must be a number of at least ${least}, not ${value}`);
    }
  }
}

/** Formats a duration in the server's syntax, such as `250ms`. */
export function duration(ms: number | undefined): string | undefined {
  return ms === undefined ? undefined : `${Math.ceil(ms)}ms`;
}
