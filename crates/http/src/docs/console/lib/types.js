// The shapes of the node's answers, for the type checker. Browsers never load this file.

/**
 * @typedef {null | boolean | number | bigint | string | JsonArray | JsonObject} Json
 * @typedef {Json[]} JsonArray
 * @typedef {{[name: string]: Json}} JsonObject
 * @typedef {{events: number, seconds: number, dead_letters?: number}} Lag
 *
 * @typedef {object} Schema
 * @property {string | string[]} [type]
 * @property {string} [description]
 * @property {string} [format]
 * @property {string} [$ref]
 * @property {Record<string, Schema>} [properties]
 * @property {string[]} [required]
 * @property {Json[]} [enum]
 * @property {Json} [const]
 * @property {Schema[]} [oneOf]
 * @property {Schema[]} [anyOf]
 * @property {Schema[]} [allOf]
 * @property {Schema | boolean} [additionalProperties]
 * @property {Schema} [items]
 *
 * @typedef {{name: string, description: string, schema: Schema}} Variant
 * @typedef {{name: string, description: string, commands: Variant[], events: Variant[], views: string[]}} AggregateType
 * @typedef {{id: string, type: string, subject: string, time: string, sequence: string, position: string, data: Json,
 *   command?: string, causationid?: string, correlationid?: string, authid?: string, occurredat?: string, moduleversion?: string}} CloudEvent
 *
 * @typedef {{id: number, address: string, zone?: string | null, state: string, reason: string | null, role: string, leads: number,
 *   follows: number, disk_full: boolean}} Member
 * @typedef {{name: string, node: number, shards: number, pending_moves: number, members: Member[], advice?: string[]}} Cluster
 * @typedef {{shard: number, voters: number[], learners: number[], leader: number | null, term: number,
 *   followers: {node: number, lag: number}[], refusal: string | null}} Shard
 *
 * @typedef {{percent: number, events_left: number, seconds_left: number | null, failure?: string}} Rebuild
 * @typedef {{name: string, description: string, state: string, whole?: boolean, lag: Lag, events_per_second: number, dead_letters: number,
 *   rebuild: Rebuild | null, kept_rows?: boolean, skipped_events?: number, skip_refusal?: string, store?: string, moving_to?: string,
 *   shards: {shard: number, committed: number, failure?: string, node?: number | null}[]}} Projection
 * @typedef {{name?: string, standing: {state: string, reason?: string}}} ViewStore
 * @typedef {{store: ViewStore | null, stores?: ViewStore[], projections: Projection[], unavailable?: {name: string, reason: string}[]}} Projections
 * @typedef {{id: number | string, aggregate_type: string, aggregate_id: string, sequence_number: number,
 *   event_type: string | null, reason: string, attempts: number, parked_at: string, state?: string, provisional?: boolean}} DeadLetter
 * @typedef {{node: number, attempted: number, failed: number, skipped?: number, reason: string | null, next_cursor: string | null}} RetriedAll
 *
 * @typedef {{name: string, publication: string, sink: string | null, state: string, paused_reason: string | null, lag: Lag,
 *   parked: number, breaker: string, last_error: string | null, unavailable_shards: number[]}} Subscription
 * @typedef {{state: string, reason: string | null, lag: number | null}} SourceProgress
 * @typedef {SourceProgress & {name: string, kind: string, topic: string, inbox: string, node: number | null, parked: number, blocked?: number,
 *   partitions: (SourceProgress & {partition: number, offset: number, end: number | null, has_gap: boolean})[]}} Source
 * @typedef {{id: string, state: string, source: string, sequence_number: number, target: string, command: string,
 *   body: Json, timer: string | null, due: string | null, cron?: string, zone?: string, time: string | null, reason: string | null,
 *   rejection?: string, rejected_at?: string}} Effect
 * @typedef {{effects: Effect[], next_cursor: string | null}} EffectPage
 * @typedef {EffectPage & {totals: {commands: number, timers: number, parked: number, rejected: number}, paused: boolean}} Effects
 * @typedef {{schedule_id: string, due: string, aggregate_type: string, aggregate_id: string, command: string, body: Json,
 *   principal: string | null, parked: boolean}} Schedule
 * @typedef {{schedules: Schedule[], next_cursor: string | null}} Schedules
 * @typedef {{id: string, state: "pending" | "parked" | "done" | "rejected" | "discarded", source: string, sequence_number: number,
 *   target: string, command: string, body: Json, time: string | null, rejection: string | null, reason: string | null,
 *   target_sequence_number: number | null, reply_sequence_number: number | null, reply_rejection: string | null}} SagaStep
 * @typedef {{aggregate_type: string, aggregate_id: string, sequence_number: number, time: string, status: string,
 *   last_event: string | null, rejections: string[]}} SagaSummary
 * @typedef {{name: string, has_handler: boolean, breaker: string, in_flight: number, waiting: number, last_error: string | null}} Call
 * @typedef {{calls: Call[], complete: boolean}} Calls
 * @typedef {{node: number, commands: number, rejections: number, requests: number,
 *   latency: {seconds: number, requests: number}[], view_lag_seconds: number}} NodeActivity
 * @typedef {{nodes: NodeActivity[], missing: number[]}} Activity
 * @typedef {{state: string, url: string | null, drill?: boolean, interval_s: number, lag: Lag | null,
 *   shards: {shard: number, leader: number, committed: number, stored: number | null, lag: Lag, error: string | null}[]}} Backup
 *
 * @typedef {object} Page What a view is opened with.
 * @property {string[]} path The decoded segments after the section's name.
 * @property {URLSearchParams} query
 * @property {AbortSignal} signal Aborted when the user leaves the view.
 *
 * @typedef {"good" | "warn" | "bad" | "quiet" | "info"} Tone
 */

export {};
