// Reads names, bodies and rows out of the `paths` that openapi-typescript generates from a node's /openapi.json.
// `Api` is `unknown` for an untyped client, which takes any name.

import type { Query } from "./url.js";

export type Fields = Record<string, unknown>;

/** Wrap `Api` in this for `bigint: true`. Numbers in bodies, states, events and rows may then be `bigint`s. */
export type WithBigInt<Api> = Api & { bigint: true };

type Widened<T> = T extends number ? number | bigint : T extends object ? { [K in keyof T]: Widened<T[K]> } : T;
export type Numbers<Api, T> = Api extends { bigint: true } ? Widened<T> : T;
export type Typed<Api, Generated, Untyped> = unknown extends Api ? Untyped : Generated;

/** `T[A][B]...`, or `never` if one of them is missing. */
type At<T, Path> = Path extends [infer Head, ...infer Rest]
  ? T extends unknown
    ? Head extends keyof T
      ? At<NonNullable<T[Head]>, Rest>
      : never
    : never
  : T;
type Ok<Api, Path, Method, Media = "application/json"> = At<Api, [Path, Method, "responses", 200, "content", Media]>;
type Body<Api, Path> = Numbers<Api, At<Api, [Path, "post", "requestBody", "content", "application/json"]>>;

/** The segments between `Prefix` and `Suffix` in the paths, without placeholders such as `{type}`. */
type Names<Paths, Prefix extends string, Suffix extends string = ""> = Paths extends `${Prefix}${infer Name}${Suffix}`
  ? Name extends `${string}/${string}` | `{${string}}`
    ? never
    : Name
  : never;

type AggregatePath<T extends string> = `/v1/aggregates/${T}/{id}`;
type CommandPath<T extends string, C extends string> = `${AggregatePath<T>}/commands/${C}`;

export type AggregateType<Api> = Typed<Api, Names<keyof Api, "/v1/aggregates/", "/{id}">, string> & string;
export type CommandName<Api, T extends string> = Typed<Api, Names<keyof Api, CommandPath<T, "">>, string> & string;
export type CommandBody<Api, T extends string, C extends string> = Typed<Api, Body<Api, CommandPath<T, C>>, object>;
export type TransactionName<Api> = Typed<Api, Names<keyof Api, "/v1/transactions/">, string> & string;
export type TransactionBody<Api, N extends string> = Typed<Api, Body<Api, `/v1/transactions/${N}`>, object>;
export type ViewName<Api> = Typed<Api, Names<keyof Api, "/v1/views/">, string> & string;

export type State<Api, T extends string> = Typed<Api, Numbers<Api, At<Ok<Api, AggregatePath<T>, "get">, ["state"]>>, Fields>;
export type Row<Api, V extends string> = Typed<Api, Numbers<Api, Ok<Api, `/v1/views/${V}/{key}`, "get">>, Fields>;

type Parameters<Api, Path> = Numbers<Api, At<Api, [Path, "get", "parameters", "query"]>>;
type Reserved = "after" | "wait" | "ticket" | `group[${"by" | "select" | "having" | "zone"}]` | `walk[${"edge" | "from" | "depth"}]`;
type Linked = `${string}.${string}`;

/** One allowed value of a view's list parameter. */
export type Choice<Api, V extends string, Name> = Typed<Api, At<Parameters<Api, `/v1/views/${V}`>, [Name, number]>, string> & string;

/** Filters, `sort`, `limit`, `cursor` and `page[...]`, as in the HTTP API. */
export type ViewQuery<Api, V extends string> = Typed<
  Api,
  Lenient<Omit<Parameters<Api, `/v1/views/${V}`>, Reserved | Linked>>,
  Record<string, Query[string] | null>
>;
/** Filters on the columns of linked views, such as `"customer.country"`. Only group-by queries accept them. */
export type LinkFilters<Api, V extends string, P = Parameters<Api, `/v1/views/${V}`>> = Typed<Api, Lenient<Pick<P, keyof P & Linked>>, unknown>;
type Lenient<Q> = { [K in keyof Q]: Q[K] | undefined | (K extends `${string}[${"has" | "lacks"}]` ? string[] : K extends "cursor" ? null : never) };

/** An event as CloudEvents 1.0. */
export interface CloudEvent {
  specversion: "1.0";
  id: string;
  source: string;
  type: string;
  subject?: string;
  time: string;
  sequence: string;
  /**
   * The `sequence` of the aggregate's previous public event, or all zeros if there is none. Present only if the
   * publication opts in.
   */
  previoussequence?: string;
  position: string;
  /** The version of the module that decided the event. */
  moduleversion?: string;
  data: Fields;
  /** In a history or a stream, each key of the command's metadata. */
  [attribute: `meta${string}`]: string | undefined;
  [attribute: string]: unknown;
}

type History<Api, T extends string> = Ok<Api, `${AggregatePath<T>}/events`, "get", "application/cloudevents-batch+json">;
/**
 * The events of an aggregate type, discriminated by `type`. A newer deployment may add event types, so give a `switch`
 * a default case.
 */
export type EventOf<Api, T extends string> = Typed<Api, Numbers<Api, At<History<Api, T>, [number]>>, CloudEvent>;

type Replies<Api, T extends string> = Ok<Api, CommandPath<T, CommandName<Api, T>>, "post">;
/**
 * An event in the reply to a command. Comparing `type` with a name narrows `data`, which is set only with `eventData`,
 * and only if the caller may see it. `type` stays a `string`, because a newer deployment may add event types.
 */
export type ReplyEvent<Api, T extends string> = { type: string; sequence_number: number } & (
  | Typed<Api, Numbers<Api, At<Replies<Api, T>, ["events", number]>>, { data?: Fields }>
  | { data?: undefined }
);

/** A domain rejection: its `code` and `detail`, plus any fields that the domain has added. */
export interface Rejection {
  code: string;
  detail: string;
  [field: string]: unknown;
}

/** The standard fields of a problem. They are left out when a problem is converted to a `Rejection`. */
export const PROBLEM_MEMBERS = ["type", "title", "status", "instance", "code", "retryable", "outcome", "trace_id", "rejection"] as const;

type Refusals<Api, Path> = At<Api, [Path, "post", "responses", 422, "content", "application/problem+json"]>;
type Named<P> = P extends { code: "command-rejected"; rejection: infer Code }
  ? string extends Code
    ? never
    : { code: Code } & Omit<P, (typeof PROBLEM_MEMBERS)[number]>
  : never;
type Rejections<Api, Path> = Numbers<Api, Named<Refusals<Api, Path>>>;

/** The rejections of an aggregate type, discriminated by `code`. A newer deployment may add codes. */
export type RejectionOf<Api, T extends string> = Typed<
  Api,
  T extends unknown ? Rejections<Api, CommandPath<T, CommandName<Api, T>>> : never,
  Rejection
>;

/** A type's unique functions. Only the rejections of its public commands list them, so without those any name passes. */
export type UniqueName<Api, T extends string, Listed = At<Extract<RejectionOf<Api, T>, { code: "value-taken" }>, ["unique"]>> = string &
  ([Listed] extends [never] ? string : Listed);

/** A rejection by the transaction itself, or by the command at `index`. */
export type TransactionRejection<Api, N extends string = never> = Typed<
  Api,
  Rejections<Api, `/v1/transactions/${N}`> | RejectionOf<Api, AggregateType<Api>>,
  Rejection
> & { index?: number; aggregate_type?: string; aggregate_id?: string };

/** The `body` and `options` arguments of a command. `body` is optional if it has no required field. */
export type BodyArguments<B, Options> = {} extends B ? [body?: B, options?: Options] : [body: B, options?: Options];
type BodyMember<B> = {} extends B ? { body?: B } : { body: B };

type CommandsOf<Api, T extends string, C = CommandName<Api, T>> = C extends string
  ? { type: T; id: string; command: C } & BodyMember<CommandBody<Api, T, C>>
  : never;

/** A command with its aggregate, for a batch, a transaction or the queue. */
export type Command<Api = unknown, T = AggregateType<Api>> = T extends string ? CommandsOf<Api, T> : never;

/** A named transaction with its body, for a batch. */
export type NamedTransaction<Api = unknown, N = TransactionName<Api>> = N extends string
  ? { name: N } & BodyMember<TransactionBody<Api, N>>
  : never;
