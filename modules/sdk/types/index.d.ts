// The form of a module, as `runtime/manifest.js` checks it.

import type { Aggregate, AnyAggregate, Definition, Types } from "./aggregate.js";
import type { Columns, Publication, Sources, StateSource, View } from "./readers.js";

export type { Aggregate, CommandOf, Context, Effect, EventOf, EventsOf, Send, StateOf } from "./aggregate.js";
export type { Column, ForeignEvents, Meta, Row, Rows } from "./readers.js";
export type { Frozen, Json, JsonSchema, StandardSchema } from "./schema.js";

export interface Module<Aggregates, Views, Publications> {
  api: 1;
  description?: string;
  /** By type: 1 to 64 of a-z, 0-9 and _. Each comes from `defineAggregate`. */
  aggregates?: Aggregates;
  views?: { [Name in keyof Views]: View<Sources<NoInfer<Aggregates>>, Views[Name]> & NoInfer<StateSource<Aggregates, Views[Name]>> };
  publications?: { [Name in keyof Publications]: Publication<NoInfer<Aggregates>, Publications[Name]> };
  /** The versions of other modules' events that the handlers here are ready for: `{seat: {Held: 2}}`. */
  accepts?: Record<string, Record<string, number>>;
}

/** Infers the types of an aggregate's functions from its schemas. It returns its argument. */
export function defineAggregate<
  Initial = {},
  StateSchema = unknown,
  Commands = {},
  Events = {},
  Rejections = {},
  CommandName extends string = never,
  EventName extends string = never,
>(
  aggregate: Definition<Initial, StateSchema, Commands, Events, Rejections, CommandName, EventName>,
): Aggregate<Types<Initial, StateSchema, Commands, Events, Rejections, CommandName, EventName>>;

/** Infers the types of views and publications from the aggregates, columns and schemas. It returns its argument. */
export function defineModule<
  Aggregates extends Record<string, AnyAggregate> = {},
  const Views extends Record<string, Columns> = {},
  Publications = {},
>(module: Module<Aggregates, Views, Publications>): Module<Aggregates, Views, Publications>;
