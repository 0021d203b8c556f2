// Sends the commands of an offline queue in their order.
//
// A node runs the aggregates of a batch concurrently, so a batch here holds only consecutive commands of one aggregate.
// A command leaves the store only once it is accepted; its non-expiring idempotency key makes every repeat harmless.

import { type BatchResult, itemText, sendBatch } from "../batch.js";
import { PhalanxError } from "../errors.js";
import { stringify } from "../json.js";
import type { TokenSource } from "../options.js";
import { aggregateOf } from "../order.js";
import { passGate } from "./gates.js";
import type { Ledger } from "./ledger.js";
import type { QueueStore, Receipt, StoredCommand } from "./store.js";
import type { Transport } from "../transport.js";

const MAX_COMMANDS = 1000;
/** 1 MiB minus the request's JSON envelope. */
export const MAX_BYTES = (1 << 20) - 64;

export interface Flush {
  transport: Transport;
  store: QueueStore;
  /** The stored commands that belong to this queue's principal and cluster. */
  ledger: Ledger;
  principal: string;
  signal: AbortSignal;
  /** Called after the store has been updated with these outcomes. */
  onOutcomes(outcomes: [StoredCommand, BatchResult][]): void;
}

export function sizeOf(command: StoredCommand): number {
  return new TextEncoder().encode(itemText(command)).length + 1;
}

/**
 * Returns the commands that may be sent. A failed command is excluded, as are all later commands for its aggregate.
 */
export function sendable(commands: StoredCommand[]): StoredCommand[] {
  const held = new Set<string>();
  return commands.filter((command) => {
    if (command.failure) held.add(aggregateOf(command));
    return !held.has(aggregateOf(command));
  });
}

/** Returns the leading commands that fit in one request. They must share an aggregate and a `Phalanx-Timeline`. */
export function nextBatch(commands: StoredCommand[], limit: number): StoredCommand[] {
  const batch: StoredCommand[] = [];
  let bytes = 0;
  let timeline: string | undefined;
  for (const command of commands) {
    const [first] = batch;
    const own = command.expected?.timeline;
    bytes += sizeOf(command);
    timeline ??= own;
    const fits = batch.length < limit && bytes <= MAX_BYTES && (own ?? timeline) === timeline;
    if (first && !(fits && aggregateOf(first) === aggregateOf(command))) break;
    // This command must wait for an earlier ordered request to its aggregate. That request may in turn be waiting for
    // commands in this batch, so end the batch here to avoid a deadlock.
    if (first && command.hasGate) break;
    batch.push(command);
  }
  return batch;
}

/**
 * Sends the queued commands, and resolves when none is left to send. Throws if a command gets no final outcome, so that
 * no later command overtakes it.
 */
export async function flush({ transport, store, ledger, principal, signal, onOutcomes }: Flush): Promise<void> {
  const token = tokenOf(transport, principal, signal);
  const load = async (): Promise<StoredCommand[]> => sendable(await ledger.load()).map((command) => ({ ...command }));
  const asSent = (command: StoredCommand): StoredCommand => ({ ...command, isSent: true, cluster: command.cluster ?? ledger.cluster });
  let limit = MAX_COMMANDS;
  let waiting = await load();
  while (waiting.length > 0) {
    signal.throwIfAborted();
    const batch = nextBatch(waiting, limit);
    if (batch[0]?.hasGate) await passGate(batch[0].entryId, signal);
    for (const command of batch) if (!command.isSent) command.sentAt ??= Date.now();
    ledger.noteSent(batch);
    const unsent = batch.filter((command) => !command.isSent || !command.cluster);
    if (unsent.length > 0) await store.update(unsent.map(asSent));
    const results = await sendBatch<never>(transport, batch, { lasting: true, isQueued: true, signal, token });

    const outcomes = results.map((result, index) => [batch[index], result] as [StoredCommand, BatchResult]);
    const accepted = outcomes.filter(([, result]) => result.status === "accepted");
    if (accepted.length > 0) {
      await ledger.accept(outcomes.flatMap(receiptsOf));
      onOutcomes(accepted);
    }
    const [command, result] = outcomes[accepted.length] ?? [];
    if (!command || !result || result.status === "accepted") {
      waiting = waiting.length > batch.length ? waiting.slice(batch.length) : await load();
      continue;
    }

    if (result.status !== "rejected" && !isPermanent(result.error)) throw result.error;
    if (result.status !== "rejected" && batch.length > 1 && mayBeOfWholeBatch(result.error)) {
      limit = Math.ceil(batch.length / 2);
      if (result.status === "unknown") for (const sent of batch) sent.isSent = true;
      waiting = waiting.slice(accepted.length);
      continue;
    }
    await store.update([{ ...asSent(command), failure: failureOf(command, result) }]);
    onOutcomes([[command, result]]);
    limit = MAX_COMMANDS;
    waiting = await load();
  }
}

function receiptsOf([{ entryId }, result]: [StoredCommand, BatchResult]): Receipt[] {
  return result.status === "accepted" ? [{ entryId, position: result.position, timeline: result.version.split("@")[1] ?? "0" }] : [];
}

/** Whether the node refused the command itself, so that neither a retry nor another token would help. */
function isPermanent(error: PhalanxError): boolean {
  if (error.status === 413) return true;
  return error.problem?.outcome === "not_applied" && !error.retryable && error.status !== 401 && error.status !== 421;
}

/**
 * Whether the error may have failed the batch as a whole. If so, the batch must be split to find the command that
 * caused it.
 */
function mayBeOfWholeBatch(error: PhalanxError): boolean {
  return error.status === 413 || error.code === "position-unknown";
}

function failureOf(command: StoredCommand, result: Exclude<BatchResult, { status: "accepted" }>): StoredCommand["failure"] {
  // A rejection or a sequence mismatch proves that the command was not applied. After any other error, an earlier
  // attempt may have succeeded.
  if (result.status === "rejected") return { problem: stringify(result.problem, false), uncertain: false };
  const { problem, code, message } = result.error;
  const uncertain = result.status === "unknown" || (command.isSent === true && code !== "sequence-mismatch");
  return { problem: stringify(problem ?? { code, detail: message }, false), uncertain };
}

/**
 * Returns a token source that asks the node whether each new token belongs to `principal`, so that no command is sent
 * in another user's name.
 */
function tokenOf(transport: Transport, principal: string, signal: AbortSignal): TokenSource {
  const { credentials } = transport;
  let checked: { token: string | undefined } | undefined;
  return async (request) => {
    const token = await credentials.tokenOf(credentials.source, request.refresh);
    if (checked && checked.token === token) return token;
    // A failure here fails the batch's attempt, which is then retried.
    const reply = await transport.request({ path: "/v1/whoami", expects: "principal" }, { signal, retryForMs: 0, token: () => token });
    const actual = (reply.body as { principal: unknown }).principal;
    // `actual` is null if the node has authentication turned off.
    if (actual !== null && actual !== principal) {
      throw new PhalanxError("wrong-principal", `the queue belongs to "${principal}", but the client is signed in as "${actual}"`);
    }
    checked = { token };
    return token;
  };
}
