// The exports of each release; never remove an entry. A missing export fails the type check.

import { NotAppliedError, PhalanxError, Refusal, UnknownOutcomeError, connect, indexedDbStore } from "phalanx-client";

// 0.3.0
export const values: unknown[] = [NotAppliedError, PhalanxError, Refusal, UnknownOutcomeError, connect, indexedDbStore];
export type {
  Accepted, Aggregate, AggregateState, BatchOptions, BatchResult, CallOptions, ChangesOptions, Client, ClientOptions,
  CloudEvent, Command, CommandReply, Condition, EventOf, EventsOptions, Handler, ItemOptions, LiveOptions, LiveQuery,
  LiveSnapshot, Page, Problem, Queue, QueueEntry, QueueOptions, QueueStore, ReadOptions, Rejected, Rejection,
  RejectionOf, Row, ScheduleOptions, Scheduled, SendOptions, SendResult, State, StoredCommand, Stream, StreamOptions,
  Subscription, TokenSource, TransactionItem, TransactionResult, Version, View, ViewChange, ViewOptions, ViewQuery,
  WithBigInt, WorkOptions, WriteOptions,
} from "phalanx-client";

// 0.4.0
export { useCommand, useLive, useLiveGroups, useQueue } from "phalanx-client/react";
export type {
  CsvQuery, Group, GroupKey, GroupQuery, Groups, LiveGroups, LiveGroupsSnapshot, Measure, Receipt, Walk, WalkQuery,
  Where,
} from "phalanx-client";
export type {
  UseCommandResult, UseLiveGroupsOptions, UseLiveGroupsResult, UseLiveOptions, UseLiveResult, UseQueueOptions,
  UseQueueResult,
} from "phalanx-client/react";

// 0.5.0
export type { Having } from "phalanx-client";
