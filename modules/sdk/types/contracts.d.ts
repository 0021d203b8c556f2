// The types of what a module imports. They follow from the JSON Schemas in a contract file.

import type { Aggregate, TypesOf } from "./aggregate.js";
import type { Json, Merged } from "./schema.js";

/** An entry of a contract, as `phalanx modules contract` prints it. */
export interface Item<Kind extends string = string> {
  readonly module: string;
  readonly kind: Kind;
  readonly subject: string;
  readonly member?: string;
  /** A contract that announces a change has two. */
  readonly forms?: readonly { readonly version?: number; readonly schema: unknown }[];
  readonly rejections?: readonly string[];
}

/** A contract, or any part of one. */
export type Contract = Item | { readonly [name: string]: Contract };

/** What a contract has of one aggregate type, such as `warehouse.aggregates.product`. */
export type ContractType =
  | { readonly commands: Readonly<Record<string, Item>> }
  | { readonly events: Readonly<Record<string, Item>> }
  | { readonly state: Item }
  | { readonly erase: Item };

/** The union of the entries in these parts of contracts. */
export type Items<Part> = Contract extends Part ? never : Part extends Item ? Part : Items<Part[keyof Part]>;

/** The values that a JSON Schema allows. The depth is limited, because schemas may be recursive. */
type Described<Schema, Root = Schema, Depth extends 0[] = []> = Depth["length"] extends 10
  ? any
  : Schema extends { $ref: `#/$defs/${infer Name}` }
    ? Root extends { $defs: Record<Name, infer Target> } ? Described<Target, Root, [...Depth, 0]> : any
    : Schema extends { const: infer Value } | { enum: readonly (infer Value)[] }
      ? Value
      : Schema extends { anyOf: readonly (infer Member)[] } | { oneOf: readonly (infer Member)[] }
        ? Described<Member, Root, [...Depth, 0]>
        : Schema extends { type: infer Type }
          ? OfType<Type extends readonly (infer One)[] ? One : Type, Schema, Root, [...Depth, 0]>
          : any;

interface Primitives {
  string: string;
  number: number;
  integer: number;
  boolean: boolean;
  null: null;
}

type Under<Schema, Keyword> = Keyword extends keyof Schema ? Schema[Keyword] : {};
type RequiredIn<Schema> = Schema extends { required: readonly (infer Name)[] } ? Name : never;

type OfType<Type, Schema, Root, Depth extends 0[]> = Type extends keyof Primitives
  ? Primitives[Type]
  : Type extends "array"
    ? Described<Under<Schema, "items">, Root, Depth>[]
    : Schema extends { properties: infer Fields }
      ? Merged<
          { -readonly [Name in keyof Fields & RequiredIn<Schema>]: Described<Fields[Name], Root, Depth> } & {
            -readonly [Name in Exclude<keyof Fields, RequiredIn<Schema>>]?: Described<Fields[Name], Root, Depth>;
          }
        >
      : Record<string, Described<Under<Schema, "additionalProperties">, Root, Depth>>;

/** What an owner gives for an event, a state or a view's row: any of its forms. */
export type DataOf<It> = It extends { forms: readonly (infer Form)[] } ? (Form extends { schema: infer Schema } ? Described<Schema> : never) : never;

/** The body of a command, a transaction or a call. It must fit both forms, if there are two. */
export type BodyOf<It> = It extends { forms: readonly [{ schema: infer One }, { schema: infer Other }] }
  ? Pick<Described<One> & Described<Other>, keyof Described<One> & keyof Described<Other>>
  : DataOf<It>;

export type RejectionOf<It> = It extends { rejections: readonly (infer Code extends string)[] } ? Code : never;

export type OfKind<All, Kind> = All extends { kind: Kind } ? All : never;
export type SubjectOf<It> = It extends { subject: infer Subject extends string } ? Subject : never;
type MemberOf<It> = It extends { member: infer Member extends string } ? Member : never;

/** The types of an aggregate of which `All` are the imports. */
export interface ImportedTypes<All> {
  state: [OfKind<All, "state">] extends [never] ? null : DataOf<OfKind<All, "state">>;
  commands: { [It in OfKind<All, "command"> as MemberOf<It>]: BodyOf<It> };
  events: { [It in OfKind<All, "event"> as MemberOf<It>]: DataOf<It> };
  rejections: Record<RejectionOf<All>, Record<string, Json>>;
}

type OfAggregates<All> = OfKind<All, "command" | "event" | "state" | "erase">;

/** The aggregates of which a module imports anything, by type name. */
export type ImportedAggregates<All> = {
  [Type in SubjectOf<OfAggregates<All>>]: Aggregate<ImportedTypes<Extract<OfAggregates<All>, { subject: Type }>>>;
};

/** What other modules may import. `"all"` is everything, for the modules of one team. */
export type Exports<Aggregates, Views, Transactions> =
  | "all"
  | {
      aggregates?: { [Type in keyof Aggregates]?: ExportedAggregate<TypesOf<Aggregates[Type]>> };
      /** Views that others may link to. */
      views?: readonly (keyof Views)[];
      transactions?: readonly (keyof Transactions)[];
      calls?: readonly string[];
      /** Those of the module's `claims` that others may take and release. */
      claims?: readonly string[];
    };

interface ExportedAggregate<T extends { state: unknown; commands: object; events: object }> {
  /** They may be `internal`. */
  commands?: readonly (keyof T["commands"])[];
  events?: readonly (keyof T["events"])[];
  /** Gives the whole state, regardless of `present`, or only these fields, to `from` views, publications and transactions. */
  state?: boolean | readonly (keyof T["state"])[];
  /** Lets others erase an aggregate with an effect. */
  erase?: boolean;
}
