// The client for one aggregate: sends commands, and reads or watches its state.

import { PhalanxError, hasCode } from "./errors.js";
import { Handle } from "./handle.js";
import { shardKeyOf } from "./leaders.js";
import type { CallOptions } from "./options.js";
import type { Condition, Version } from "./session.js";
import { ResumingStream, type Stream, type StreamOptions } from "./stream.js";
import { checkAtLeast, duration } from "./time.js";
import type { Reply, Transport } from "./transport.js";
import type { BodyArguments, CloudEvent, CommandBody, CommandName, EventOf, RejectionOf, ReplyEvent, State } from "./types.js";
import { type Query, segment, timestamp, withQuery } from "./url.js";
import {
  type Accepted,
  type CommandReply,
  type Rejected,
  type Write,
  type WriteOptions,
  bodyOf,
  dryReply,
  noteWrite,
  write,
} from "./writes.js";

export interface SendOptions extends WriteOptions {
  /**
   * Runs the command only if the aggregate is at this version. Otherwise the command fails with `sequence-mismatch`,
   * or with `position-unknown` if the cluster has since been restored.
   */
  ifMatch?: Condition | undefined;
  /**
   * For commands that overwrite each other, as in autosave. Implies `ordered`. If the previous write is a `latest`
   * command of the same name and has not been sent yet, that write fails with `superseded`.
   */
  latest?: boolean | undefined;
  /** If true, the result includes `state`, the aggregate's state right after this command. */
  state?: boolean | undefined;
  /** If true, each of the result's `events` includes its `data`, such as an id that the server made. */
  eventData?: boolean | undefined;
}

export type ScheduleOptions = Pick<SendOptions, "key" | "resend" | "ordered" | "ifMatch" | "occurredAt" | "metadata" | "signal"> & ({ at: Date | string } | { delayMs: number });

export interface ReadOptions extends CallOptions {
  /**
   * The reason for this read. It must be one that the aggregate type declares. Required unless this client has just
   * written to the aggregate.
   */
  justification?: string | undefined;
}

export interface HistoryOptions extends CallOptions {
  /** The sequence number to start at; 1 by default. */
  fromSequence?: number | undefined;
  /** If true, gives the events as they were written, without upcasting. They may not fit the generated types. */
  stored?: boolean | undefined;
}

export type SendResult<Api, T extends string> =
  | (Accepted &
      Omit<CommandReply, "events"> & {
        events: ReplyEvent<Api, T>[];
        state?: State<Api, T> | null;
        state_error?: { code: string; detail: string; trace_id?: string };
      })
  | Rejected<RejectionOf<Api, T>>;

export interface Scheduled extends Accepted {
  schedule_id: string;
  due: string;
  /** Set if the key belongs to an earlier schedule that was cancelled. The command will not run; use a new key. */
  cancelled?: true;
}

export interface AggregateState<S> {
  aggregate_type: string;
  aggregate_id: string;
  sequence_number: number;
  position: string;
  state: S;
  version: Version;
  /** Set in a watch, except on its first item: the events since the previous item. */
  events?: { type: string; sequence_number: number }[];
}

export class Aggregate<Api, T extends string> extends Handle {
  readonly #transport: Transport;
  readonly #address: { type: string; id: string };
  readonly #name: string;
  readonly #path: string;

  /** @internal */
  constructor(transport: Transport, type: T, id: string) {
    super();
    this.#transport = transport;
    this.#address = { type, id };
    this.#name = `${type}/${id}`;
    this.#path = `/v1/aggregates/${segment(type)}/${segment(id)}`;
  }

  /**
   * Sends a command, and returns its acceptance or its rejection.
   *
   * @throws `NotAppliedError` if nothing was stored, and `UnknownOutcomeError` if the command may have been stored.
   */
  async send<C extends CommandName<Api, T>>(
    command: C,
    ...[body, options = {}]: BodyArguments<CommandBody<Api, T, C>, SendOptions>
  ): Promise<SendResult<Api, T>> {
    const request = this.#command(command, body, options.ifMatch, { state: options.state || undefined });
    const headers = { ...request.headers, Prefer: options.eventData ? "return=representation" : undefined };
    const commands = [{ ...this.#address, command, body: request.body }];
    const series = options.latest && !options.dryRun ? `${this.#transport.credentials.user} ${command}` : undefined;
    return write(this.#transport, { ...request, headers, commands, series, expects: "position" }, options, (reply) =>
      options.dryRun ? dryReply(reply.body, reply.timeline) : noteWrite(this.#transport.session, reply.body, reply.timeline),
    );
  }

  /** Schedules a command. The domain's rules and `ifMatch` apply when it runs. Throws like `send`. */
  async schedule<C extends CommandName<Api, T>>(command: C, body: CommandBody<Api, T, C>, options: ScheduleOptions): Promise<Scheduled> {
    const { at, delayMs } = options as { at?: Date | string; delayMs?: number };
    if (at === undefined && delayMs === undefined) throw new TypeError("schedule() requires the `at` or `delayMs` option");
    checkAtLeast(0, { delayMs });
    const request = this.#command(command, body, options.ifMatch, { at: timestamp(at), delay: duration(delayMs) });
    const result = await write(this.#transport, { ...request, expects: "schedule_id" }, options, (reply) => {
      const scheduled = reply.body as Pick<Scheduled, "schedule_id" | "due"> & { status?: string };
      return scheduled.status === "cancelled" ? { ...scheduled, cancelled: true as const } : scheduled;
    });
    if (result.ok) return result;
    throw new PhalanxError("unexpected-response", "the node ran the command instead of scheduling it", { problem: result.problem });
  }

  /** Returns the state, which reflects every acknowledged command, or `undefined` if the aggregate does not exist. */
  async read(options: ReadOptions = {}): Promise<AggregateState<State<Api, T>> | undefined> {
    const { session } = this.#transport;
    const { justification, signal } = options;
    if (justification !== undefined && !/^[ -~]+$/.test(justification)) throw new TypeError("`justification` must be a non-empty string of printable ASCII characters");
    const after = session.positionOf(this.#name);
    const shardKey = shardKeyOf(this.#address);
    const request = { path: withQuery(this.#path, { after }), shardKey, headers: { "Phalanx-Justification": justification }, expects: "state" };
    try {
      const reply = await session.reading(after, () => this.#transport.request(request, { signal }));
      return this.#stateOf(reply.body, reply.timeline, true);
    } catch (error) {
      if (hasCode(error, "aggregate-not-found")) return undefined;
      throw error;
    }
  }

  /** Yields the aggregate's events in order, or none if it does not exist. Fetches each page when it is needed. */
  history(options?: HistoryOptions & { stored?: false | undefined }): AsyncGenerator<EventOf<Api, T>, void>;
  history(options: HistoryOptions): AsyncGenerator<CloudEvent, void>;
  async *history({ fromSequence = 1, stored, signal }: HistoryOptions = {}): AsyncGenerator<unknown, void> {
    for (let from: string | undefined = String(fromSequence); from !== undefined; ) {
      const path = withQuery(`${this.#path}/events`, { from_sequence: from, limit: 1000, stored: stored || undefined });
      const reply: Reply | undefined = await this.#transport.request({ path, expects: "length" }, { signal }).catch((error: unknown) => {
        if (hasCode(error, "aggregate-not-found")) return undefined;
        throw error;
      });
      if (!reply) return;
      yield* this.#transport.checked(reply.body as unknown[]);
      from = /from_sequence=(\d+)/.exec(reply.response.headers.get("Link") ?? "")?.[1];
    }
  }

  /** Streams the current state, and then each new state. After a restore, the stream fails with `position-unknown`. */
  watch(options: StreamOptions = {}): Stream<AggregateState<State<Api, T>>> {
    const read = (kind: string, data: unknown, timeline: string) =>
      kind === "state" || kind === "change" ? this.#stateOf(data, timeline, false) : undefined;
    return new ResumingStream(this.#transport, { path: `${this.#path}/watch`, isOfOneTimeline: true, read }, options);
  }

  #stateOf(body: unknown, timeline: string, isFreshRead: boolean): AggregateState<State<Api, T>> {
    const found = this.#transport.checked(body as AggregateState<State<Api, T>>);
    return { ...found, version: this.#transport.session.gave(this.#name, found.sequence_number, timeline, isFreshRead) };
  }

  #command(command: string, body: unknown, ifMatch: Condition | undefined, query: Query): Omit<Write, "expects"> {
    const expected = ifMatch === undefined ? undefined : this.#transport.session.expect(this.#name, ifMatch);
    const headers = {
      "If-Match": expected?.sequenceNumber ? `"${expected.sequenceNumber}"` : undefined,
      "If-None-Match": expected?.sequenceNumber === 0 ? "*" : undefined,
      "Phalanx-Timeline": expected?.timeline,
    };
    return { path: `${this.#path}/commands/${segment(command)}`, body: bodyOf(body), headers, query, aggregates: [this.#address] };
  }
}
