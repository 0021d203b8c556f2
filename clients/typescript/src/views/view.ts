// A read model. Its reads include the client's own writes, or fail.

import { download } from "./download.js";
import { hasCode } from "../errors.js";
import { filtersOf } from "./filters.js";
import { Handle } from "../handle.js";
import type { Hub } from "../live/hub.js";
import { type LiveGroups, LiveQuery, type Page } from "../live/query.js";
import type { CallOptions } from "../options.js";
import type { CsvQuery, Group, GroupKey, GroupQuery, Groups, Measure, Walk, WalkQuery } from "./reports.js";
import { csvParameters, groupParameters, walkParameters } from "./reports.js";
import { Positions } from "../session.js";
import { ResumingStream, type Stream, type StreamOptions } from "../stream.js";
import { checkAtLeast, duration } from "../time.js";
import type { Reply, Request, Transport } from "../transport.js";
import type { Row, ViewQuery } from "../types.js";
import { type Query, segment, withQuery } from "../url.js";

export interface ViewOptions extends CallOptions {
  /** Further positions that the answer must include, such as those of an event or a change. */
  after?: string | undefined;
  /** Does not wait for the client's own writes. */
  allowStale?: boolean | undefined;
  /** A node refuses the read with `view-behind` if its view may lag more than this. The client then tries others. */
  maxLagMs?: number | undefined;
}

/** A row must match all filters, even several on one column. */
type Queries<Api, V extends string> = ViewQuery<Api, V> | readonly ViewQuery<Api, V>[];
type Expected = Pick<Request, "expects" | "streams">;

/**
 * After a `reset`, read all rows again, passing `positions` as `after`. After a `change`, read the listed rows again,
 * passing `position` as `after`.
 */
export type ViewChange =
  | { kind: "reset"; reason: string; positions: string }
  | { kind: "change"; position: string; rows: { key: string | number | bigint; removed: boolean }[] };

export interface ChangesOptions extends StreamOptions {
  /** A filter on the key column, such as `{ id: "a-1" }` or `{ "id[in]": ["a-1", "a-2"] }`. */
  where?: Query | undefined;
}

export class View<Api, V extends string> extends Handle {
  readonly #transport: Transport;
  readonly #name: string;
  readonly #path: string;
  readonly #hub: Hub;

  /** @internal */
  constructor(transport: Transport, name: V, hub: Hub) {
    super();
    this.#transport = transport;
    this.#name = name;
    this.#path = `/v1/views/${segment(name)}`;
    this.#hub = hub;
  }

  /** One row, or `undefined` if there is none. */
  async get(key: string | number | bigint, options: ViewOptions = {}): Promise<Row<Api, V> | undefined> {
    // Escape the key "changes", whose path would otherwise be the route of the view's change stream.
    const path = `${this.#path}/${key === "changes" ? "%63hanges" : segment(key)}`;
    try {
      const { body, timeline } = await this.#read(path, {}, { expects: "lag" }, options);
      this.#transport.session.gaveRow(body as object, timeline);
      return this.#transport.checked(body as Row<Api, V>);
    } catch (error) {
      if (hasCode(error, "row-not-found")) return undefined;
      throw error;
    }
  }

  /** One page of rows. Pass its `next_cursor` as `cursor` for the next, until that is `null`. */
  async list(query?: Queries<Api, V>, options: ViewOptions = {}): Promise<Page<Row<Api, V>>> {
    return this.#pageOf<Page<Row<Api, V>>>(await this.#read(this.#path, filtersOf(query), { expects: "rows" }, options));
  }

  /** All pages, each fetched when the loop asks for it. `limit` is the size of a page. */
  async *pages(query?: Queries<Api, V>, options: ViewOptions = {}): AsyncGenerator<Page<Row<Api, V>>, void> {
    for (let filters = filtersOf(query); ; ) {
      const page = this.#pageOf<Page<Row<Api, V>>>(await this.#read(this.#path, filters, { expects: "rows" }, options));
      const cursor = page.next_cursor;
      yield page;
      if (!cursor) return;
      filters = { ...filters, cursor, "page[offset]": undefined };
    }
  }

  /** The rows of all pages. `limit` is the size of a page. */
  async *rows(query?: Queries<Api, V>, options: ViewOptions = {}): AsyncGenerator<Row<Api, V>, void> {
    for await (const page of this.pages(query, options)) yield* page.rows;
  }

  /** Counts, sums and the like of the matching rows, for each combination of the values in `by`. */
  async group<K extends GroupKey<Api, V> = never, M extends Measure<Api, V> = "count">(
    query: GroupQuery<Api, V, K, M> = {},
    options: ViewOptions = {},
  ): Promise<Groups<Group<Api, V, K, M>>> {
    const { body } = await this.#read(this.#path, groupParameters(query), { expects: "groups" }, options);
    const { groups, truncated, lag } = this.#transport.checked(body as Groups<Group<Api, V, K, M>>);
    return { groups, truncated, lag };
  }

  /** Treats the matching rows as the edges of a graph, and returns the edges reachable from a starting value. */
  async walk(query: WalkQuery<Api, V>, options: ViewOptions = {}): Promise<Walk<Row<Api, V>>> {
    const reply = await this.#read(this.#path, walkParameters(query), { expects: "truncated" }, options);
    const { rows, truncated, lag } = this.#pageOf<Walk<Row<Api, V>>>(reply);
    return { rows, truncated, lag };
  }

  /** Streams all matching rows or groups as UTF-8 CSV. Read the stream or cancel it. It fails if the response is cut off. */
  async csv(query: CsvQuery<Api, V> = {}, options: ViewOptions = {}): Promise<ReadableStream<Uint8Array>> {
    const { form, ...rest } = query;
    const streams = form ? (`text/csv; charset=utf-8; form=${form}` as const) : "text/csv";
    const reply = await this.#read(this.#path, csvParameters(rest), { streams }, options);
    return download(reply, this.#transport.settings.timeoutMs, options.signal);
  }

  /** One page of rows, updated whenever it changes. */
  live(query?: Queries<Api, V>, options: CallOptions = {}): LiveQuery<Row<Api, V>> {
    const spec = { view: this.#name, path: this.#path, query: filtersOf(query), items: "rows" } as const;
    return new LiveQuery(this.#hub, spec, options.signal);
  }

  /** The result of `group`, updated whenever it changes. */
  liveGroups<K extends GroupKey<Api, V> = never, M extends Measure<Api, V> = "count">(
    query: GroupQuery<Api, V, K, M> = {},
    options: CallOptions = {},
  ): LiveGroups<Group<Api, V, K, M>> {
    const spec = { view: this.#name, path: this.#path, query: groupParameters(query), items: "groups" } as const;
    return new LiveQuery(this.#hub, spec, options.signal);
  }

  /** Streams the keys of changed rows over a separate connection. */
  changes(options: ChangesOptions = {}): Stream<ViewChange> {
    const read = (kind: string, data: unknown) =>
      kind === "reset" || kind === "change" ? this.#transport.checked({ ...(data as object), kind } as ViewChange) : undefined;
    return new ResumingStream(this.#transport, { path: `${this.#path}/changes`, query: options.where ?? {}, isOfOneToken: true, read }, options);
  }

  #read(path: string, query: Query, expected: Expected, options: ViewOptions): Promise<Reply> {
    checkAtLeast(0, { maxLagMs: options.maxLagMs });
    const { session } = this.#transport;
    const own = options.allowStale ? "" : session.after();
    const request = this.#request(path, query, expected, String(new Positions().add(own).add(options.after ?? "")));
    request.headers = { "Phalanx-Max-Lag": duration(options.maxLagMs) };
    return session.reading(own, () => this.#transport.request(request, { signal: options.signal }));
  }

  #request(path: string, query: Query, expected: Expected, after: string): Request {
    const waitMs = after ? this.#transport.settings.viewWaitMs : undefined;
    return { path: withQuery(path, { ...query, after: after || undefined, wait: duration(waitMs) }), waitMs, ...expected };
  }

  #pageOf<P extends { rows: unknown[] }>({ body, timeline }: Reply): P {
    const page = this.#transport.checked(body as P);
    for (const row of page.rows) this.#transport.session.gaveRow(row as object, timeline);
    return page;
  }
}
