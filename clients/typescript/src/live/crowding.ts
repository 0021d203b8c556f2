// A browser allows six HTTP/1.1 connections per host across all tabs, and live streams can occupy all of them. A page
// cannot detect this. So when a request gets no response, it asks the streams in every tab to disconnect briefly and
// let it through.

import { startTimer } from "../time.js";

export const IS_BROWSER = "document" in globalThis || "WorkerGlobalScope" in globalThis;
const CAN_ASK = IS_BROWSER && "BroadcastChannel" in globalThis;
/**
 * The delays after which an unanswered request asks the open streams to disconnect briefly and free a connection. It
 * asks twice, because the streams may reconnect before a slow CORS preflight has finished.
 */
const ASK_AFTER_MS = [1000, 4000];

/** Asks streams to free a connection if a request stays unanswered. Call the returned function once it is answered. */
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
