// Idempotency keys and outcome handling, shared by commands, batches and transactions.

import { NotAppliedError, PhalanxError, type Problem, UnknownOutcomeError } from "./errors.js";
import { randomId, stringify } from "./json.js";
import { shardKeyOf } from "./leaders.js";
import { type Metadata, metadataHeader } from "./metadata.js";
import type { CallOptions } from "./options.js";
import type { Outgoing } from "./pending.js";
import type { Session, Version } from "./session.js";
import { checkAtLeast, duration } from "./time.js";
import { Call, type Reply, type Transport } from "./transport.js";
import { PROBLEM_MEMBERS, type Rejection } from "./types.js";
import { type Query, timestamp, withQuery } from "./url.js";

export interface WriteOptions extends CallOptions {
  /**
   * The idempotency key; random by default. Reuse an `UnknownOutcomeError`'s key to learn the outcome. With your own
   * key, a transient failure is an unknown outcome, because an earlier call may be stored.
   */
  key?: string | undefined;
  /**
   * Set this if another client or process has sent this `key` without learning the outcome. Every failure is then an
   * unknown outcome, and a rejection is `uncertain`.
   */
  resend?: boolean | undefined;
  /** Waits for the outcomes of this client's earlier ordered writes to the same aggregates. Default: the client's option. */
  ordered?: boolean | undefined;
  /** The command's business time. */
  occurredAt?: Date | string | undefined;
  /** Stored with the events. A retry with other metadata keeps the first. */
  metadata?: Metadata | undefined;
  /** Waits up to this long for the command's effects. If the result is `settled`, view reads reflect all of them. */
  waitMs?: number | undefined;
  /** Runs the command's rules and returns the result, but stores nothing. */
  dryRun?: boolean | undefined;
}

/** The node's reply to one command. */
export interface CommandReply {
  aggregate_type: string;
  aggregate_id: string;
  sequence_number: number;
  position: string;
  events: { type: string; sequence_number: number }[];
  /** With `waitMs`: whether the effects have finished. */
  settled?: boolean;
  /** The saga's outcome, once its effects have finished. */
  outcome?: { sequence_number: number; events: { type: string }[]; rejections: string[]; after: string };
  /** Pass this as a later command's `ifMatch`. If a saga has finished, this is the version after its events. */
  version: Version;
}

/** The node's reply to a transaction. */
export interface TransactionReply {
  position: string;
  results: CommandReply[];
  /** With `waitMs`: whether the effects have finished. */
  settled?: boolean;
}

export interface Accepted {
  ok: true;
  status: "accepted";
  key: string;
  /** Whether this is the stored reply of an earlier attempt. */
  replayed: boolean;
  /**
   * For an ordered write: the keys of earlier writes to the same aggregates whose outcomes are unknown. Those writes
   * may still be stored after this one.
   */
  inDoubt?: string[];
}

export interface Rejected<R = Rejection> {
  ok: false;
  status: "rejected";
  key: string;
  rejection: R;
  /** If true, an earlier attempt was never answered and may still succeed. */
  uncertain: boolean;
  problem: Problem;
}

export interface Write {
  path: string;
  body: string;
  query?: Query;
  headers?: Record<string, string | undefined>;
  /** A required field of the reply. */
  expects: string;
  /** The aggregates that this write is known to affect. */
  aggregates: readonly { type: string; id: string }[];
  /** The commands to show as optimistic rows. Scheduled commands are excluded. */
  commands?: Omit<Outgoing, "key">[];
  /** Names a series of writes that overwrite each other. Of consecutive waiting writes, only the last is sent. */
  series?: string | undefined;
}

export function keyOf(key: string | undefined, isResend = false): string {
  if (key === undefined && isResend) throw new TypeError("`resend` requires the `key` of the earlier call");
  if (key === undefined) return randomId();
  if (typeof key === "string" && /^[!-~]{1,255}$/.test(key)) return key;
  throw new TypeError("an idempotency key must have 1 to 255 visible ASCII characters");
}

export function bodyOf(body: unknown = {}): string {
  const text = stringify(body);
  if (!text?.startsWith("{")) throw new TypeError("a body must be an object");
  return text;
}

/** Sends one request under one key until it has an outcome. `read` turns the reply into the accepted result. */
export async function write<T extends object, R>(
  transport: Transport,
  request: Write,
  options: WriteOptions,
  read: (reply: Reply) => T,
): Promise<(Accepted & T) | Rejected<R>> {
  const { signal, waitMs, dryRun } = options;
  checkAtLeast(0, { waitMs });
  const key = keyOf(options.key, options.resend);
  const occurredAt = timestamp(options.occurredAt);
  if (occurredAt !== undefined && !/^[!-~]+$/.test(occurredAt)) throw new TypeError("occurredAt takes a Date or an RFC 3339 time");
  const path = withQuery(request.path, { ...request.query, wait: duration(waitMs), dry_run: dryRun || undefined });
  const headers = { ...request.headers, "Idempotency-Key": key, "Phalanx-Occurred-At": occurredAt, "Phalanx-Metadata": metadataHeader(options.metadata) };

  const call = new Call(transport, { signal, isWrite: true });
  const ordered = request.series || (options.ordered ?? transport.settings.ordered) ? request.aggregates : [];
  const turn = transport.order.turn(ordered, request.series);
  const isResend = (): boolean => options.resend === true || transport.session.isInDoubt(key);
  const commands = dryRun ? [] : (request.commands ?? []);
  const pending = commands.map((command, index) => transport.pending.add({ ...command, key: `${key} ${index}` }, isResend() ? 0 : undefined));
  try {
    await call.waitFor(turn);
    call.isUncertain = isResend();
    for (const each of pending) each.sentAt ??= Date.now();
    const shardKey = shardKeyOf(request.aggregates[0]);
    const reply = await call.send({ method: "POST", path, headers, shardKey, body: request.body, waitMs, expects: request.expects });
    const replayed = reply.response.headers.get("Idempotent-Replay") === "true";
    const accepted = { ...read(reply), ...(!dryRun && transport.order.accept(ordered, key)) };
    for (const each of pending) transport.pending.settle(each, (reply.body as { position: string }).position);
    if (!dryRun) transport.announceWrite();
    return transport.trapped({ ...accepted, ok: true, status: "accepted", key, replayed });
  } catch (error) {
    if (!(error instanceof PhalanxError)) throw error;
    const uncertain = call.isUncertain && !dryRun;
    const isCallersKey = options.key !== undefined && !dryRun;
    const result = unaccepted<R>(transport, key, error, { uncertain, isCallersKey, isTransient: isTransient(error) });
    if (uncertain || result instanceof UnknownOutcomeError) transport.order.doubt(ordered, key);
    if (result instanceof Error) throw result;
    return transport.trapped(result);
  } finally {
    for (const each of pending) transport.pending.settle(each);
    turn.end();
  }
}

/** What is known about a write that was not accepted. */
interface Circumstances {
  /** Whether an attempt with this key is known to be unanswered. */
  uncertain: boolean;
  /** Whether the caller chose the key, so that another process may have stored the write. */
  isCallersKey: boolean;
  isTransient: boolean;
}

/** Whether sending the write again may give an outcome. A skipped command shares the fate of the one before it. */
export function isTransient(error: PhalanxError): boolean {
  return error.code === "cancelled" || (error.retryable && error.code !== "skipped");
}

/** The outcome of a write whose last attempt ended with `error`. */
export function unaccepted<R>(
  transport: Transport,
  key: string,
  error: PhalanxError,
  circumstances: Circumstances,
): Rejected<R> | NotAppliedError | UnknownOutcomeError {
  const { problem, status } = error;
  const { uncertain, isCallersKey } = circumstances;
  if (uncertain) transport.session.doubt(key);
  if (error.code === "position-unknown") transport.session.dropOldPositions();
  if (problem?.code !== "command-rejected") {
    if (uncertain || (isCallersKey && circumstances.isTransient)) return new UnknownOutcomeError(key, error);
    // No call of a malformed write was stored, and a node looks the key up before it checks a condition.
    return new NotAppliedError(key, error, isCallersKey && status !== 400 && status !== 412);
  }
  return { ok: false, status: "rejected", key, rejection: rejectionOf(problem) as R, uncertain, problem };
}

export function rejectionOf(problem: Problem): Rejection {
  const fields = Object.entries(problem).filter(([name]) => !(PROBLEM_MEMBERS as readonly string[]).includes(name));
  return { code: String(problem.rejection), detail: problem.detail, ...Object.fromEntries(fields) };
}

/** Remembers the positions of a stored command, and adds its `version`. */
export function noteWrite(session: Session, body: unknown, timeline: string, isForCaller = true): CommandReply {
  const reply = body as CommandReply;
  const aggregate = `${reply.aggregate_type}/${reply.aggregate_id}`;
  session.wroteTo(aggregate, reply.position, timeline);
  if (reply.outcome) session.wrote(reply.outcome.after, timeline);
  const sequenceNumber = reply.outcome?.sequence_number ?? reply.sequence_number;
  if (isForCaller) session.gave(aggregate, sequenceNumber, timeline);
  return { ...reply, version: `${sequenceNumber}@${timeline}` };
}

/** Remembers the positions of a stored transaction, and adds the `version` of each result. */
export function noteTransaction(session: Session, body: unknown, timeline: string): TransactionReply {
  const reply = body as TransactionReply;
  session.wrote(reply.position, timeline);
  return { ...reply, results: reply.results.map((result) => noteWrite(session, result, timeline)) };
}

/** Converts the reply of a dry run. Its events are not stored, so `version` is the version before those events. */
export function dryReply(body: unknown, timeline: string): CommandReply {
  const reply = body as CommandReply;
  return { ...reply, version: `${reply.sequence_number - reply.events.length}@${timeline}` };
}
