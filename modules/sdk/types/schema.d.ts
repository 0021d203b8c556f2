// The input and output types of schemas.

export type Json = null | boolean | number | string | readonly Json[] | { readonly [key: string]: Json | undefined };

/** `T`, made deeply read-only, because states and events are frozen at every level. */
export type Frozen<T> = T extends string | number | boolean | null | undefined
  ? T
  : unknown extends T
    ? T
    : Json extends T
      ? T
      : { readonly [Key in keyof T]: Frozen<T[Key]> };

/** The part of Standard Schema that Phalanx uses. zod 4.2 and later implements it; valibot needs `toStandardJsonSchema`. */
export interface StandardSchema<In = unknown, Out = In> {
  readonly "~standard": {
    readonly validate: (value: unknown) => unknown;
    readonly jsonSchema: object;
    readonly types?: { readonly input: In; readonly output: Out } | undefined;
  };
}

/** A JSON Schema 2020-12. Values are validated against it at run time, but TypeScript sees them as `any`. */
export interface JsonSchema {
  readonly "~standard"?: never;
  readonly [keyword: string]: unknown;
}

/**
 * The schema of a command's body, an event's data or a rejection's fields. It must describe an object.
 * It may be bare fields, such as `{title: z.string()}`.
 */
export type FieldsSchema = StandardSchema<object, object> | JsonSchema;

/** The type of a body or of event data that has no schema: an empty object. */
export type Empty = Record<string, never>;

type Side<Schema, Name extends "input" | "output"> = unknown extends Schema
  ? Empty
  : Schema extends { readonly "~standard": { readonly types?: infer Both } }
    ? NonNullable<Both> extends Record<Name, infer Value>
      ? Value
      : any
    : IsBare<Schema> extends true
      ? BareSide<{ [Key in keyof Schema]: Side<Schema[Key], Name> }>
      : Record<string, any>;

/** Whether a schema is written as bare fields: a non-empty object that holds only Standard Schemas. */
type IsBare<Schema> = [keyof Schema] extends [never]
  ? false
  : string extends keyof Schema
    ? false
    : [Schema[keyof Schema]] extends [StandardSchema<unknown, unknown>]
      ? true
      : false;

/** Makes the fields optional that may be `undefined`. */
type BareSide<Values> = Merged<
  { -readonly [Key in keyof Values as undefined extends Values[Key] ? never : Key]: Values[Key] } & {
    -readonly [Key in keyof Values as undefined extends Values[Key] ? Key : never]?: Values[Key];
  }
>;
export type Merged<T> = { [Key in keyof T]: T[Key] } & {};

/** `Typed` if TypeScript can tell the values of a schema, and otherwise `Untyped`. */
export type IfTyped<Schema, Typed, Untyped> = Schema extends StandardSchema<unknown, unknown> ? Typed : IsBare<Schema> extends true ? Typed : Untyped;

/** The type that a schema accepts, before defaults are filled in. */
export type Input<Schema> = Side<Schema, "input">;
export type Output<Schema> = Side<Schema, "output">;

/** An object with the property `Key`, which is optional if `{}` is a valid `Value`. */
export type Fields<Key extends string, Value> = {} extends Value ? { [_ in Key]?: Frozen<Value> } : { [_ in Key]: Frozen<Value> };

/** Any one event, as `{type, data}`. `Data` maps event names to their data types. */
export type OneEvent<Data> = { [Type in keyof Data]: { type: Type } & Fields<"data", Data[Type]> }[keyof Data];

export type Inputs<Schemas> = { [Name in keyof Schemas]: Input<Schemas[Name]> };
export type Outputs<Schemas> = { [Name in keyof Schemas]: Output<Schemas[Name]> };

/** A JSON type that stops literals such as `"open"` or `1` from widening. */
export type Literals = Literal | readonly Literals[] | { readonly [key: string]: Literals };
type Literal = "" | (string & {}) | 0 | (number & {}) | boolean | null | undefined;

/**
 * `T` as a return type that preserves literal types. TypeScript checks parameterless functions and `map` callbacks
 * before it infers `Names`, and would otherwise widen the literals that they return.
 */
export type Returns<Names, T> = NoInfer<T> | Pending<Names> | ([Names] extends [never] ? readonly Item[] | { readonly [key: string]: Field } : never);

/** Keeps literals from widening while `Names` is unknown, and then vanishes. So a generic call infers nothing from it. */
type Pending<Names> = [Names] extends [PropertyKey] ? never : string | number | readonly Pending<Names>[] | { readonly [key: string]: Pending<Names> };

// A `map` callback keeps its strings only if a literal type is expected. But given one, `reduce(..., 0)` infers that its
// sum is always 0. So numbers have none, and nor do the texts at the top of a state.
type Field = string | number | boolean | null | undefined | readonly Item[] | { readonly [key: string]: Item };
type Item = Exclude<Literal, number> | number | readonly Item[] | { readonly [key: string]: Item };
