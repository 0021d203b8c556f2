// Views and publications, which read the events of aggregates.

import type { EventsOf, Metadata, StateOf } from "./aggregate.js";
import type { FieldsSchema, Frozen, Inputs, Json, Merged, OneEvent, Returns } from "./schema.js";

/** The data of the events that a module can read, by aggregate type and name. */
export type Sources<Aggregates> = { [Type in keyof Aggregates]: EventsOf<Aggregates[Type]> };

/** The metadata of a stored event. `id` is its aggregate's id. Times are epoch milliseconds. */
export interface Meta {
  readonly id: string;
  readonly sequence: number;
  readonly time: number;
  readonly principal: string | null;
  readonly occurredAt: number | null;
  /** That of the event's command. Empty for an erasure, and for a type of another module. */
  readonly metadata: Metadata;
}

interface ColumnValues {
  text: string;
  integer: number;
  float: number;
  boolean: boolean;
  /** Epoch milliseconds. */
  time: number;
  list: readonly string[];
  json: Json;
}

export type Column =
  | keyof ColumnValues
  | { type: keyof ColumnValues; description?: string; nullable?: boolean; hidden?: boolean; searchable?: boolean };
export type Columns = Record<string, Column>;

// Reads one option of a column. A test such as `C extends {nullable: true}` would fail, because TypeScript treats an
// inferred column as an object literal and rejects its other keys as excess properties.
type Option<C, Key> = Key extends keyof C ? C[Key] : never;
type Value<C> = C extends keyof ColumnValues
  ? ColumnValues[C]
  : Option<ColumnValues, Option<C, "type">> | (true extends Option<C, "nullable"> ? null : never);
type Nullable<Cs> = { [Name in keyof Cs]: true extends Option<Cs[Name], "nullable"> ? Name : never }[keyof Cs];

export type Row<Cs> = { -readonly [Name in keyof Cs]: Value<Cs[Name]> };
/** A row to be written, in which nullable columns may be left out. */
export type NewRow<Cs> = Omit<Row<Cs>, Nullable<Cs>> & Partial<Pick<Row<Cs>, Nullable<Cs>>>;

/** The `rows` argument of view handlers. */
export interface ManyRows<Cs> {
  get(key: string | number): Row<Cs> | null;
  /** Returns a row or `null` for each key, in the order of `keys`. A handler may read up to 1,000 rows per event. */
  getMany(keys: readonly (string | number)[]): (Row<Cs> | null)[];
  put(row: NewRow<Cs>): void;
  delete(key: string | number): void;
}

/** `Tables` has the columns of each private table. */
type HandlerRows<Cs, Tables> = [keyof Tables] extends [never]
  ? ManyRows<Cs>
  : ManyRows<Cs> & { table<Name extends keyof Tables>(name: Name): ManyRows<Tables[Name]> };

export type TablesOf<Tables, Name> = Name extends keyof Tables ? Tables[Name] : {};

export interface PrivateTables<Tables> {
  /** Tables that only the handlers see, through `rows.table(NAME)`. */
  tables?: { [Name in keyof Tables]: { columns: Tables[Name] & Columns; key: NoInfer<keyof Tables[Name]> } };
}

/** A view's definition. */
export interface View<From, Cs, Tables> {
  description?: string;
  /** Increase this after changing the handlers, to rebuild the view. */
  version?: number;
  columns: Cs;
  key: NoInfer<keyof Cs>;
  indexes?: NoInfer<readonly (readonly (keyof Cs)[])[]>;
  /**
   * Makes each row belong to one aggregate. A handler may use only the keys `ID` and `ID/...`, where `ID` is the id of
   * the event's aggregate. Erasing that aggregate deletes those rows.
   */
  scope?: "aggregate";
  /** Stores no rows: each read replays the aggregate's events, and the view cannot be listed. Implies `scope: "aggregate"`. */
  onDemand?: boolean;
  /** The name of the view's store: the file `views-NAME.sqlite`, unless the nodes' settings have a `[stores.NAME]`. */
  store?: string;
  /** Links to other views. A query with `?page[with]=NAME` also gets the row of `view` whose key is in `column`. */
  links?: NoInfer<Record<string, { column: keyof Cs; view: string }>>;
  /** Lets rows keep an erased aggregate's data until the purge, making `onErased` optional. */
  keepsErased?: boolean;
  on?: NoInfer<{
    [Type in keyof From]?: {
      [Name in keyof From[Type]]?: (data: Frozen<From[Type][Name]>, meta: Meta, rows: HandlerRows<Cs, Tables>) => void;
    };
  }>;
  onErased?: NoInfer<{ [Type in keyof From]?: (meta: Meta, rows: HandlerRows<Cs, Tables>) => void }>;
}

/** A row that is computed from an aggregate's state. Its key column may be left out. */
type RowOfState<Cs> = { [Key in keyof Cs]: Omit<NewRow<Cs>, Key> & Partial<Pick<Row<Cs>, Key>> }[keyof Cs];

interface OfState<Type, State, Cs> {
  /** An aggregate type. The view has one row per aggregate, keyed by its id, with its state's fields as columns. */
  from: Type;
  /** Computes the row instead of copying the state's fields; `null` means no row. `meta` describes the last event. */
  row?: (state: State, meta: Meta) => RowOfState<Cs> | null;
}

/** The options `from` and `row`, with which a view gets its rows from aggregate states instead of event handlers. */
export type StateSource<Aggregates, Cs> =
  | { [Type in keyof Aggregates]: OfState<Type, StateOf<Aggregates[Type]>, Cs> }[keyof Aggregates]
  | { from?: undefined; row?: undefined };

type ColumnType<Field> = [Field] extends [string] ? "text" : [Field] extends [number] ? "float" : [Field] extends [boolean] ? "boolean" : "json";
type ColumnOf<Field> = { type: ColumnType<NonNullable<Field>>; nullable: [Extract<Field, null | undefined>] extends [never] ? false : true };
type StateColumns<State, Names extends keyof State> = { [Name in Names]-?: ColumnOf<State[Name]> };
type KeyColumn<Key> = Record<Key extends string ? Key : "id", "text">;
type SourceState<Aggregates, Type> = Type extends keyof Aggregates ? StateOf<Aggregates[Type]> : {};

type ColumnsOf<Written, State, Key> = unknown extends Written
  ? Merged<KeyColumn<Key> & StateColumns<State, keyof State>>
  : Written extends readonly (infer Name)[]
    ? Merged<KeyColumn<Key> & StateColumns<State, Name & keyof State>>
    : unknown extends Key
      ? "id" extends keyof Written
        ? Written
        : Merged<KeyColumn<Key> & Written>
      : Written;

/** The view's entry in a map of options, or `unknown` if it lacks that option. */
export type OptionOf<Options, Name> = Name extends keyof Options ? Options[Name] : unknown;

/** The columns of a view, of which `Written`, `Type` and `Key` are the options `columns`, `from` and `key`. */
export type AllColumns<Aggregates, Written, Type, Key> = ColumnsOf<Written, SourceState<Aggregates, Type>, Key>;

/** A view as `defineModule` takes it. One with `from` may omit `key`, and omit `columns` or list their names. */
export type WrittenView<Aggregates, Written, Type, Key, Tables, Cs = AllColumns<Aggregates, Written, Type, Key>> = {
  /** Each column's type. With `from`, it may be a list of the state's fields, and is all of them by default. */
  columns?: Written & NoInfer<Written extends readonly unknown[] ? readonly (keyof SourceState<Aggregates, Type> | keyof KeyColumn<Key>)[] : Columns>;
} & NoInfer<
  Omit<View<Sources<Aggregates>, Cs, Tables>, "columns" | "key"> &
    (unknown extends Type
      ? { columns: Columns; key: keyof Cs; row?: undefined }
      : { key?: keyof Cs } & OfState<keyof Sources<Aggregates>, Type extends keyof Aggregates ? StateOf<Aggregates[Type]> : any, Cs>)
>;

type Published<Events> = Returns<keyof Events, OneEvent<Inputs<Events>> | null>;
type Mappers<Aggregates, Result, WithState> = {
  [Type in keyof Sources<Aggregates>]?: {
    [Name in keyof Sources<Aggregates>[Type]]?: (
      data: Frozen<Sources<Aggregates>[Type][Name]>,
      meta: Meta,
      ...state: WithState extends true ? [state: Type extends keyof Aggregates ? StateOf<Aggregates[Type]> : any] : []
    ) => Result;
  };
};

/** A publication's definition. Each handler returns one of the public `events`, or `null` to publish nothing. */
export type Publication<Aggregates, Events> = {
  description?: string;
  version?: number;
  /** Gives messages the attribute `previoussequence`, by which a receiver detects one that it has missed. */
  previousSequence?: boolean;
  /** The schema of each public event, by its type. */
  events: Events & Record<string, FieldsSchema>;
  onErased?: { [Type in keyof Sources<Aggregates>]?: (meta: Meta) => Published<Events> };
} & (
  | { withState: true; on?: Mappers<Aggregates, Published<Events>, true> }
  | { withState?: false; on?: Mappers<Aggregates, Published<Events>, false> }
);
