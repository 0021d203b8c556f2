// Sends many commands or transactions in one request. Each has its own key and outcome, and only retryable failures are sent again.

import { NotAppliedError, PhalanxError, type Problem, type UnknownOutcomeError, problemError } from "./errors.js";
import { stringify } from "./json.js";
import { ANY_SHARD } from "./leaders.js";
import { type Metadata, metadataOf } from "./metadata.js";
import type { Turn } from "./order.js";
import type { Condition, Expected, Session } from "./session.js";
import { Call, type CallSettings, type Transport } from "./transport.js";
import type { Command, NamedTransaction, Rejection } from "./types.js";
import { timestamp } from "./url.js";
import { type Accepted, type CommandReply, type Rejected, type TransactionReply, bodyOf, isTransient, keyOf, noteTransaction, noteWrite, unaccepted } from "./writes.js";

/** Discriminated by `status`. The last two variants lack `ok`, so an unknown outcome cannot be mistaken for a failure. */
export type BatchResult<R = Rejection, Reply = CommandReply> =
  | (Accepted & Reply)
  | Rejected<R>
  | { status: "not_applied"; key: string; error: NotAppliedError }
  | { status: "unknown"; key: string; error: UnknownOutcomeError };

/** Per-command options in a batch or the offline queue. */
export interface ItemOptions {
  key?: string | undefined;
  ifMatch?: Condition | undefined;
  occurredAt?: Date | string | undefined;
  metadata?: Metadata | undefined;
}

/** Per-transaction options in a batch. */
export type TransactionItemOptions = Omit<ItemOptions, "ifMatch">;

export interface Item {
  type: string;
  id: string;
  command: string;
  /** JSON text. */
  body: string;
  key: string;
  expected?: Expected | undefined;
  occurredAt?: string | undefined;
  metadata?: Metadata | undefined;
}

export interface BatchSettings extends CallSettings {
  lasting?: boolean | undefined;
  resend?: boolean | undefined;
  /** The keys that the caller chose. */
  callersKeys?: ReadonlySet<string>;
  /**
   * Whether the offline queue sends this batch. If so, the session does not record the replies' sequence numbers as
   * seen by the application, which may never receive them.
   */
  isQueued?: boolean;
  turn?: Turn;
}

/** A command or transaction that is ready to be sent. */
interface Entry {
  key: string;
  /** JSON text. */
  text: string;
  expected?: Expected | undefined;
  /** A command's aggregate. Only the node knows a transaction's participants. */
  aggregate?: string;
}

interface Slot<R, Reply> {
  item: Entry;
  isUncertain: boolean;
  result?: BatchResult<R, Reply>;
}

interface Answer {
  status: number;
  body: unknown;
  replayed: boolean;
}

export function itemOf(session: Session, given: Command & ItemOptions, isResend = false): Item {
  const { type, id, command, body, key, ifMatch, occurredAt } = given;
  const time = timestamp(occurredAt);
  // Check here, because one field that is not a string would make the node refuse the whole batch.
  if (![type, id, command, time ?? ""].every((text) => typeof text === "string")) {
    throw new TypeError("type, id and command must be strings, and occurredAt a string or a Date");
  }
  const expected = ifMatch === undefined ? undefined : session.expect(`${type}/${id}`, ifMatch);
  return { type, id, command, body: bodyOf(body), key: keyOf(key, isResend), expected, occurredAt: time, metadata: metadataOf(given.metadata) };
}

export function itemText(item: Item): string {
  const head = stringify({
    aggregate_type: item.type,
    aggregate_id: item.id,
    command: item.command,
    idempotency_key: item.key,
    if_match: item.expected?.sequenceNumber,
    occurred_at: item.occurredAt,
    metadata: item.metadata,
  });
  return `${head.slice(0, -1)},"body":${item.body}}`;
}

export function sendBatch<R>(transport: Transport, items: Item[], settings: BatchSettings): Promise<BatchResult<R>[]> {
  const entries = items.map((item) => ({ key: item.key, text: itemText(item), expected: item.expected, aggregate: `${item.type}/${item.id}` }));
  return send(transport, "commands", entries, settings, (body, timeline) => noteWrite(transport.session, body, timeline, !settings.isQueued));
}

export function sendTransactions<R>(
  transport: Transport,
  transactions: readonly (NamedTransaction & TransactionItemOptions)[],
  settings: BatchSettings,
): Promise<BatchResult<R, TransactionReply>[]> {
  const entries = transactions.map(({ name, body, key: given, occurredAt, metadata }) => {
    const [key, time] = [keyOf(given, settings.resend), timestamp(occurredAt)];
    if (![name, time ?? ""].every((text) => typeof text === "string")) {
      throw new TypeError("name must be a string, and occurredAt a string or a Date");
    }
    const head = stringify({ name, idempotency_key: key, occurred_at: time, metadata: metadataOf(metadata) });
    return { key, text: `${head.slice(0, -1)},"body":${bodyOf(body)}}` };
  });
  return send(transport, "transactions", entries, settings, (body, timeline) => noteTransaction(transport.session, body, timeline));
}

/** `read` turns the body of an accepted item into its result. */
async function send<R, Reply>(
  transport: Transport,
  list: "commands" | "transactions",
  items: Entry[],
  settings: BatchSettings,
  read: (body: unknown, timeline: string) => Reply,
): Promise<BatchResult<R, Reply>[]> {
  const call = new Call(transport, { ...settings, isWrite: true });
  if (settings.turn) await call.waitFor(settings.turn);
  const isInDoubt = (item: Entry): boolean => settings.resend === true || transport.session.isInDoubt(item.key);
  const slots = items.map((item): Slot<R, Reply> => ({ item, isUncertain: isInDoubt(item) }));
  const fail = (slot: Slot<R, Reply>, error: PhalanxError, isRetryable = false): void => {
    // These outcomes are stored under a lasting idempotency key. An earlier attempt that arrives late gets the
    // same outcome, so it cannot succeed.
    const isFinal = settings.lasting && (error.code === "command-rejected" || error.code === "sequence-mismatch");
    const { key } = slot.item;
    const outcome = unaccepted<R>(transport, key, error, {
      uncertain: !isFinal && (slot.isUncertain || call.isUncertain),
      isCallersKey: settings.callersKeys?.has(key) ?? false,
      isTransient: isRetryable || isTransient(error),
    });
    if (!(outcome instanceof Error)) slot.result = outcome;
    else if (outcome instanceof NotAppliedError) slot.result = { status: "not_applied", key, error: outcome };
    else slot.result = { status: "unknown", key, error: outcome };
  };

  for (let open = slots; open.length > 0; ) {
    const body = `{${settings.lasting ? '"keys":"lasting",' : ""}"${list}":[${open.map((slot) => slot.item.text).join(",")}]}`;
    const headers = { "Phalanx-Timeline": transport.session.timelineFor(open.map((slot) => slot.item.expected)) };
    let reply;
    try {
      reply = await call.send({ method: "POST", path: "/v1/commands", headers, shardKey: ANY_SHARD, body, expects: "results" });
    } catch (error) {
      if (!(error instanceof PhalanxError)) throw error;
      for (const slot of open) fail(slot, error);
      break;
    }

    const { results } = reply.body as { results: Answer[] };
    const again = new Map<Slot<R, Reply>, PhalanxError>();
    const retried = new Set<string | number>();
    let isUnavailable = false;
    for (const [index, slot] of open.entries()) {
      const answer = results[index];
      if (answer && answer.status < 300) {
        const accepted = read(answer.body, reply.timeline);
        slot.result = { ...accepted, ok: true, status: "accepted", key: slot.item.key, replayed: answer.replayed };
        continue;
      }
      const error = answer
        ? problemError(answer.body as Problem, answer.status)
        : new PhalanxError("unexpected-response", "the reply has no result for this item");
      slot.isUncertain ||= error.problem?.outcome !== "not_applied";
      fail(slot, error);
      // Retry a skipped item only if the failed items before it are retried too. Otherwise the skipped item could run
      // even though an earlier one was rejected.
      const self = slot.item.aggregate ?? index;
      const blockers = (error.problem?.blocked_by as number[] | undefined) ?? [self];
      if (error.code === "skipped" ? blockers.every((it) => retried.has(it)) : error.retryable) {
        retried.add(self);
        again.set(slot, error);
        isUnavailable ||= error.status === 503 || error.status === 504;
      }
    }
    if (open.some((slot) => slot.result?.status === "accepted")) transport.announceWrite();
    if (isUnavailable) transport.leave(reply.url);
    const [cause] = again.values();
    open = cause && (await call.pause(cause)) ? [...again.keys()] : [];
    // When `pause` gives up, it may set `call.isUncertain`, so compute the failed items' results again.
    if (open.length === 0) for (const [slot, error] of again) fail(slot, error, true);
  }
  return slots.flatMap((slot) => slot.result ?? []);
}
