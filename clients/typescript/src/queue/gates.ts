// Holds a queued command back until the ordered calls before it have ended. Any tab may send it, so the tab that has
// made those calls also holds a lock meanwhile, which ends with that tab.

import { abortable } from "../time.js";
import { withLock } from "./lock.js";

/** By `entryId`. A gate outlives its queue, which may be closed and opened again. */
const gates = new Map<string, Promise<unknown>>();

export function closeGate(entryId: string, until: Promise<unknown>): void {
  gates.set(entryId, until);
  void until.then(() => gates.delete(entryId));
  void holdLock(entryId, until, new AbortController().signal);
}

export async function passGate(entryId: string, signal: AbortSignal): Promise<void> {
  await abortable(gates.get(entryId) ?? holdLock(entryId, undefined, signal), signal);
}

async function holdLock(entryId: string, until: Promise<unknown> | undefined, signal: AbortSignal): Promise<void> {
  if (!globalThis.navigator?.locks) return;
  // A page that is denied locks keeps the order within its own tab.
  await withLock(`phalanx-gate ${entryId}`, async () => void (await until), signal).catch(() => {});
}
