// The lock that lets only one tab at a time send queued commands. A frozen tab keeps its Web Locks, so the holder
// broadcasts heartbeats, and a waiting tab steals the lock if they stop. If two tabs then send the same command, its
// idempotency key prevents a duplicate.

import { onAbort, startTimer } from "../time.js";

const HEARTBEAT_INTERVAL_MS = 1000;
const TAKEOVER_AFTER_MS = 4000;

/**
 * Runs `task` to completion under the lock. If another tab steals the lock, the task's signal aborts, and
 * the task is rerun later.
 */
export async function withLock(name: string, task: (held: AbortSignal) => Promise<void>, signal: AbortSignal): Promise<void> {
  const heartbeats = new BroadcastChannel(name);
  try {
    for (let steals = false; ; ) {
      signal.throwIfAborted();
      const turn = new AbortController();
      const stopListening = onAbort(signal, () => turn.abort(signal.reason));
      let running: Promise<void> | undefined;
      let stopTimer: (() => void) | undefined;
      const keepWaiting = (): void => {
        stopTimer?.();
        if (!running) stopTimer = startTimer(TAKEOVER_AFTER_MS, () => turn.abort());
      };
      keepWaiting();
      heartbeats.addEventListener("message", keepWaiting, { signal: turn.signal });
      let hasEnded = false;
      try {
        return await navigator.locks.request(name, steals ? { steal: true } : { signal: turn.signal }, () => {
          stopTimer?.();
          const beating = setInterval(() => heartbeats.postMessage(null), HEARTBEAT_INTERVAL_MS);
          onAbort(turn.signal, () => clearInterval(beating));
          return (running = task(turn.signal).finally(() => (hasEnded = true)));
        });
      } catch (error) {
        if (hasEnded || (error as Error | undefined)?.name !== "AbortError") throw error;
        steals = running === undefined;
      } finally {
        stopTimer?.();
        stopListening();
        turn.abort();
        await running?.catch(() => {});
      }
    }
  } finally {
    heartbeats.close();
  }
}
