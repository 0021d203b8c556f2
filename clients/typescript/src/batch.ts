// Sends many commands in one request. Each has its own key and outcome, and only retryable failures are sent again.

import { NotAppliedError, PhalanxError, type Problem, type UnknownOutcomeError, problemError } from "./errors.js";
import { stringify } from "./json.js";
import { ANY_SHARD } from "./leaders.js";
import type { Turn } from "./order.js";
import type { Condition, Expected, Session } from "./session.js";
import { Call, type CallSettings, type Transport } from "./transport.js";
import type { Command, Rejection } from "./types.js";
import { timestamp } from "./url.js";
import { type Accepted, type CommandReply, type Rejected, bodyOf, isTransient, keyOf, noteWrite, unaccepted } from "./writes.js";

/** Discriminated by `status`. The last two variants lack `ok`, so an unknown outcome cannot be mistaken for a failure. */
export type BatchResult<R = Rejection> =
  | (Accepted & CommandReply)
  | Rejected<R>
  | { status: "not_applied"; key: string; error: NotAppliedError }
  | { status: "unknown"; key: string; error: UnknownOutcomeError };

/** Per-command options in a batch or the offline queue. */
export interface ItemOptions {
  key?: string | undefined;
  ifMatch?: Condition | undefined;
  occurredAt?: Date | string | undefined;
}

export interface Item {
  type: string;
  id: string;
  command: string;
  /** JSON text. */
  body: string;
  key: string;
  expected?: Expected | undefined;
  occurredAt?: string | undefined;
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

interface Slot<R> {
  item: Item;
  text: string;
  isUncertain: boolean;
  result?: BatchResult<R>;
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
  return { type, id, command, body: bodyOf(body), key: keyOf(key, isResend), expected, occurredAt: time };
}

export function itemText(item: Item): string {
  const head = stringify({
    aggregate_type: item.type,
    aggregate_id: item.id,
    command: item.command,
    idempotency_key: item.key,
    if_match: item.expected?.sequenceNumber,
    occurred_at: item.occurredAt,
  });
  return `${head.slice(0, -1)},"body":${item.body}}`;
}

export async function sendBatch<R>(transport: Transport, items: Item[], settings: BatchSettings): Promise<BatchResult<R>[]> {
  const call = new Call(transport, { ...settings, isWrite: true });
  if (settings.turn) await call.waitFor(settings.turn);
  const isInDoubt = (item: Item): boolean => settings.resend === true || transport.session.isInDoubt(item.key);
  const slots = items.map((item): Slot<R> => ({ item, text: itemText(item), isUncertain: isInDoubt(item) }));
  const fail = (slot: Slot<R>, error: PhalanxError, isRetryable = false): void => {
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
    const body = `{${settings.lasting ? '"keys":"lasting",' : ""}"commands":[${open.map((slot) => slot.text).join(",")}]}`;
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
    const again = new Map<Slot<R>, PhalanxError>();
    const retried = new Set<string>();
    let isUnavailable = false;
    for (const [index, slot] of open.entries()) {
      const answer = results[index];
      if (answer && answer.status < 300) {
        const accepted = noteWrite(transport.session, answer.body, reply.timeline, !settings.isQueued);
        slot.result = { ...accepted, ok: true, status: "accepted", key: slot.item.key, replayed: answer.replayed };
        continue;
      }
      const error = answer
        ? problemError(answer.body as Problem, answer.status)
        : new PhalanxError("unexpected-response", "the reply has no result for this command");
      slot.isUncertain ||= error.problem?.outcome !== "not_applied";
      fail(slot, error);
      // Retry a skipped command only if the failed command before it is retried too. Otherwise the skipped command
      // could run even though the earlier one was rejected.
      const aggregate = `${slot.item.type}/${slot.item.id}`;
      if (error.code === "skipped" ? retried.has(aggregate) : error.retryable) {
        retried.add(aggregate);
        again.set(slot, error);
        isUnavailable ||= error.status === 503 || error.status === 504;
      }
    }
    if (open.some((slot) => slot.result?.status === "accepted")) transport.announceWrite();
    if (isUnavailable) transport.leave(reply.url);
    const [cause] = again.values();
    open = cause && (await call.pause(cause)) ? [...again.keys()] : [];
    // When `pause` gives up, it may set `call.isUncertain`, so compute the failed commands' results again.
    if (open.length === 0) for (const [slot, error] of again) fail(slot, error, true);
  }
  return slots.flatMap((slot) => slot.result ?? []);
}
