// A read model. Its reads include the client's own writes, or fail.

import { type Feed, type ViewChange, changesOf } from "./changes.js";
import { hasCode } from "./errors.js";
import { type FetchPage, LiveQuery, type Page } from "./live.js";
import type { CallOptions } from "./options.js";
import { Positions } from "./session.js";
import { ResumingStream, type Stream, type StreamOptions } from "./stream.js";
import { duration } from "./time.js";
import { Call, type Reply, type Request, type Transport } from "./transport.js";
import type { Row, ViewName, ViewQuery } from "./types.js";
import { type Query, segment, withQuery } from "./url.js";

export interface ViewOptions extends CallOptions {
  /** Further positions that the answer must include, such as those of an event or a change. */
  after?: string | undefined;
  /** Does not wait for the client's own writes. */
  allowStale?: boolean | undefined;
}

export interface LiveOptions<Api> extends CallOptions {
  /** The views that `"page[with]"` leads to. Their changes repeat the query too. */
  linked?: readonly ViewName<Api>[] | undefined;
}

export interface ChangesOptions extends StreamOptions {
  /** A filter on the key column, such as `{ id: "a-1" }` or `{ "id[in]": ["a-1", "a-2"] }`. */
  where?: Query | undefined;
}

export class View<Api, V extends string> {
  readonly #transport: Transport;
  readonly #name: string;
  readonly #path: string;
  readonly #feedOf: (view: string) => Feed;

  /** @internal */
  constructor(transport: Transport, name: V, feedOf: (view: string) => Feed) {
    this.#transport = transport;
    this.#name = name;
    this.#path = `/v1/views/${segment(name)}`;
    this.#feedOf = feedOf;
  }

  /** One row, or `undefined` if there is none. */
  async get(key: string | number | bigint, options: ViewOptions = {}): Promise<Row<Api, V> | undefined> {
    // Unescaped, this key would be the route of the change stream.
    const path = `${this.#path}/${key === "changes" ? "%63hanges" : segment(key)}`;
    try {
      const { body, timeline } = await this.#read(path, {}, "lag", options);
      this.#transport.session.gaveRow(body as object, timeline);
      return this.#transport.checked(body as Row<Api, V>);
    } catch (error) {
      if (hasCode(error, "row-not-found")) return undefined;
      throw error;
    }
  }

  /** One page of rows. Pass its `next_cursor` as `cursor` for the next, until that is `null`. */
  async list(query?: ViewQuery<Api, V>, options: ViewOptions = {}): Promise<Page<Row<Api, V>>> {
    return this.#pageOf(await this.#read(this.#path, filtersOf(query), "rows", options));
  }

  /** One page of rows, again after each change of the view. */
  live(query?: ViewQuery<Api, V>, options: LiveOptions<Api> = {}): LiveQuery<Row<Api, V>> {
    const filters = filtersOf(query);
    if (filters["page[with]"] !== undefined && !options.linked) {
      throw new TypeError('a live query with "page[with]" needs the option linked, or it would miss the changes of those views');
    }
    const fetchPage: FetchPage<Row<Api, V>> = async (after, signal, onRetry) => {
      const call = new Call(this.#transport, { signal });
      call.onRetry = onRetry;
      return this.#pageOf(await call.send(this.#request(this.#path, filters, "rows", after)));
    };
    const feeds = Array.from(new Set([this.#name, ...(options.linked ?? [])]), (view) => this.#feedOf(view));
    return new LiveQuery(this.#transport, feeds, fetchPage, options.signal);
  }

  /** The keys of changed rows, over a connection of its own. */
  changes(options: ChangesOptions = {}): Stream<ViewChange> {
    const source = changesOf(this.#name);
    const read: typeof source.read = (...message) => this.#transport.checked(source.read(...message));
    return new ResumingStream(this.#transport, { ...source, query: options.where ?? {}, read }, options);
  }

  #read(path: string, query: Query, expects: string, options: ViewOptions): Promise<Reply> {
    const { session } = this.#transport;
    const own = options.allowStale ? "" : session.after();
    const request = this.#request(path, query, expects, String(new Positions().add(own).add(options.after ?? "")));
    return session.reading(own, () => this.#transport.request(request, { signal: options.signal }));
  }

  #request(path: string, query: Query, expects: string, after: string): Request {
    const waitMs = after ? this.#transport.settings.viewWaitMs : undefined;
    return { path: withQuery(path, { ...query, after: after || undefined, wait: duration(waitMs) }), waitMs, expects };
  }

  #pageOf({ body, timeline }: Reply): Page<Row<Api, V>> {
    const page = this.#transport.checked(body as Page<Row<Api, V>>);
    for (const row of page.rows) this.#transport.session.gaveRow(row as object, timeline);
    return page;
  }
}

function filtersOf(query: unknown): Query {
  const filters = { ...(query as Query | undefined) };
  filters.cursor ??= undefined;
  if ("after" in filters || "wait" in filters) throw new TypeError("a query takes no after or wait; use the options after and viewWaitMs");
  return filters;
}
