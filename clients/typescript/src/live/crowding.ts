// All tabs share a browser's six HTTP/1.1 connections to a host, and streams can hold them all. A page cannot see that,
// so a request that stays unanswered asks the streams of every tab to reconnect after it.

import { startTimer } from "../time.js";

export const IS_BROWSER = "document" in globalThis || "WorkerGlobalScope" in globalThis;
const CAN_ASK = IS_BROWSER && "BroadcastChannel" in globalThis;
/**
 * When to ask the streams for a connection. A request asks twice, because a slow CORS preflight can outlast
 * their first pause.
 */
const ASK_AFTER_MS = [1000, 4000];

/** Asks streams to free a connection, unless the returned function is called in time. */
export function askIfUnanswered(url: string, waitMs: number): () => void {
  const stops = CAN_ASK ? ASK_AFTER_MS.map((ms) => startTimer(waitMs + ms, () => ask(url))) : [];
  return () => stops.forEach((stop) => stop());
}

/** Calls `action` when a request needs a connection, until the returned function is called. */
export function onCrowding(url: string, action: () => void): () => void {
  const channel = CAN_ASK ? channelOf(url) : undefined;
  channel?.addEventListener("message", action);
  return () => channel?.close();
}

function ask(url: string): void {
  const earlier = performance.getEntriesByType("resource") as PerformanceResourceTiming[];
  if (earlier.some(({ name, nextHopProtocol }) => name.startsWith(`${url}/`) && /^h[23]/.test(nextHopProtocol))) return;
  const channel = channelOf(url);
  channel.postMessage(null);
  channel.close();
}

function channelOf(url: string): BroadcastChannel {
  return new BroadcastChannel(`phalanx-crowding ${new URL(url).origin}`);
}
