// Delays a command in the offline queue until earlier ordered calls finish. Any browser tab may send the command, so
// the tab that made those calls holds a Web Lock until they finish or the tab closes.

import { abortable } from "../time.js";
import { withLock } from "./lock.js";

/**
 * The promise that each queued command must wait for, keyed by `entryId`. The map is global, because the command's
 * queue may be closed and opened again meanwhile.
 */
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
  // Without Web Locks, order is kept only within this tab.
  await withLock(`phalanx-gate ${entryId}`, async () => void (await until), signal).catch(() => {});
}
