// Turns the calls of the conformance suite into calls of the library. It runs in Node and in a page.

const CAPABILITIES = ["cancel", "watch", "live", "ordered", "pages", "queue", "worker", "bigint_option"];
const OWN_CODES = new Set(["unsafe-integer", "cancelled"]);
const UNFIT = { collection: new Map([["a", 1]]), object: new FormData(), time: new Date(NaN), nan: NaN };

const decode = (line) => JSON.parse(line, (_, value) => (typeof value?.$int === "string" ? BigInt(value.$int) : value));
const encode = (answer) => JSON.stringify(answer, (_, value) => (typeof value === "bigint" ? { $int: String(value) } : value));
const itemOf = ({ type, id, command, body, key, if_match }) => ({ type, id, command, body, key, ifMatch: if_match });
const pick = (call, ...names) => Object.fromEntries(names.map((name) => [name, call[name]]));
const lagOf = (call) => ({ maxLagMs: call.max_lag_ms });

function codeOf(error) {
  return error?.problem?.code ?? (OWN_CODES.has(error?.code) ? error.code : "other");
}

function resultOf(result) {
  const { status, key, sequence_number, version, rejection, problem, uncertain, error } = result;
  return { outcome: status, key, sequence_number, version, rejection: rejection?.code, problem, uncertain, code: error && codeOf(error) };
}

/** A queue of items with one waiting reader at a time. */
function mailbox() {
  const [items, readers] = [[], []];
  return {
    put: (item) => (readers.length > 0 ? readers.shift()(item) : items.push(item)),
    take: () => (items.length > 0 ? Promise.resolve(items.shift()) : new Promise((resolve) => readers.push(resolve))),
  };
}

/** Returns the function that answers a line. `platform` has `storeOf(name)` and, in a browser, `wake()`. */
export function createDriver(library, platform) {
  const [clients, handles, cancellable] = [new Map(), new Map(), new Map()];
  const db = (call) => clients.get(call.client).db;
  const queue = (call) => handles.get(call.handle).queue;

  async function written(writing) {
    try {
      return resultOf(await writing);
    } catch (error) {
      if (error instanceof library.UnknownOutcomeError) return resultOf({ status: "unknown", key: error.key, error });
      if (error instanceof library.NotAppliedError) return resultOf({ status: "not_applied", key: error.key, error });
      throw error;
    }
  }

  function open(call, iterable, show) {
    const iterator = iterable[Symbol.asyncIterator]();
    const next = async () => {
      const { done, value } = await iterator.next();
      return done ? { done } : show(value);
    };
    handles.set(call.handle, { client: call.client, iterable, next, close: () => iterator.return() });
  }

  async function close(name) {
    await handles.get(name)?.close();
  }

  function work(call) {
    const [calls, unfinished, stopping] = [mailbox(), [], new AbortController()];
    const handler = (event) =>
      new Promise((resolve, reject) => {
        unfinished.push({ id: event.id, resolve, reject });
        calls.put({ event });
      });
    const options = { leaseMs: call.lease_ms, limit: call.limit, signal: stopping.signal };
    const ended = db(call).subscription(call.subscription).work(handler, options).then(() => ({ done: true }), (error) => ({ error }));
    void ended.then(calls.put);
    handles.set(call.handle, {
      client: call.client,
      unfinished,
      async next() {
        const item = await calls.take();
        if (!item.event) calls.put(item);
        if (item.error) throw item.error;
        return item;
      },
      close() {
        stopping.abort();
        return ended;
      },
    });
  }

  const operations = {
    hello: () => ({ capabilities: platform.wake ? [...CAPABILITIES, "wake", "browser"] : CAPABILITIES }),
    connect(call) {
      const client = { token: call.token };
      client.db = library.connect({
        urls: call.urls,
        token: () => client.token,
        positions: call.positions,
        retryForMs: call.retry_for_ms,
        timeoutMs: call.timeout_ms,
        maxBackoffMs: call.max_backoff_ms,
        silenceMs: call.silence_ms,
        viewWaitMs: call.view_wait_ms,
        bigint: call.bigint,
        ordered: call.ordered,
      });
      clients.set(call.client, client);
    },
    async disconnect(call) {
      const own = [...handles].filter(([, handle]) => handle.client === call.client);
      for (const [name, handle] of own) {
        // The runner no longer finishes handler calls, so a graceful shutdown may never end.
        const closing = close(name);
        if (!handle.unfinished) await closing;
        for (const { reject } of handle.unfinished ?? []) reject(new Error("disconnected"));
        handles.delete(name);
      }
      clients.delete(call.client);
    },
    set_token(call) {
      clients.get(call.client).token = call.token;
      if (call.announce) db(call).setToken(call.token);
    },
    export: (call) => ({ positions: db(call).exportPositions() }),
    cancel: (call) => cancellable.get(call.target)?.abort(),
    wake: () => platform.wake(),

    send(call) {
      const cancelling = new AbortController();
      cancellable.set(call.call, cancelling);
      const options = { key: call.key, resend: call.resend, ifMatch: call.if_match, waitMs: call.wait_ms, signal: cancelling.signal };
      const body = call.unfit ? { ...call.body, reference: UNFIT[call.unfit] } : call.body;
      return written(db(call).aggregate(call.type, call.id).send(call.command, body, options)).finally(() => cancellable.delete(call.call));
    },
    batch: async (call) => ({ results: (await db(call).batch(call.items.map(itemOf))).map(resultOf) }),
    transaction(call) {
      const request = call.items ? [call.items.map(itemOf)] : [call.name, call.body];
      return written(db(call).transaction(...request, { key: call.key }));
    },
    async state(call) {
      const found = await db(call).aggregate(call.type, call.id).read({ justification: call.justification });
      if (!found) throw Object.assign(new Error("there is no such aggregate"), { problem: { code: "aggregate-not-found" } });
      return found;
    },
    row: async (call) => ({ row: (await db(call).view(call.view).get(call.key, lagOf(call))) ?? null }),
    list: (call) => db(call).view(call.view).list(call.where, lagOf(call)),
    async all(call) {
      const rows = [];
      for await (const row of db(call).view(call.view).rows([call.where, { limit: call.page_size }].flat())) rows.push(row);
      return { rows };
    },
    group: (call) => db(call).view(call.view).group(pick(call, "where", "by", "select", "zone", "sort", "limit"), lagOf(call)),
    walk: (call) => db(call).view(call.view).walk(pick(call, "where", "edge", "from", "depth", "limit"), lagOf(call)),
    async csv(call) {
      const stream = await db(call).view(call.view).csv(pick(call, "where", "form", "fields", "by", "select", "zone", "sort"), lagOf(call));
      return { text: new TextDecoder("utf-8", { ignoreBOM: true }).decode(await new Response(stream).arrayBuffer()) };
    },

    events(call) {
      const stream = db(call).events({ after: call.after, aggregateType: call.aggregate_type, eventType: call.event_type });
      open(call, stream, (event) => ({ event, cursor: stream.cursor }));
    },
    watch: (call) => open(call, db(call).aggregate(call.type, call.id).watch(), ({ state }) => ({ state })),
    live(call) {
      const view = db(call).view(call.view);
      if (call.by || call.select) open(call, view.liveGroups(pick(call, "where", "by", "select")), (groups) => ({ groups }));
      else open(call, view.live(call.where), (rows) => ({ rows }));
    },
    snapshot: (call) => pick(handles.get(call.handle).iterable.getSnapshot(), "status", "lag", "rows"),
    next: (call) => handles.get(call.handle).next(),
    close: (call) => close(call.handle),

    work,
    finish(call) {
      const { unfinished } = handles.get(call.handle);
      const index = unfinished.findIndex(({ id }) => id === call.event);
      if (index < 0) throw new Error(`the handler has no unfinished call for ${call.event}`);
      const [{ resolve, reject }] = unfinished.splice(index, 1);
      if (call.action === "ok") resolve();
      else reject(call.action === "refuse" ? new library.Refusal() : new Error("the scenario's failure"));
    },

    queue_open(call) {
      const opened = db(call).queue({ principal: call.principal, cluster: call.cluster, store: platform.storeOf(call.name) });
      handles.set(call.handle, { client: call.client, queue: opened, close: () => opened.close() });
    },
    queue_add: async (call) => ({ key: (await queue(call).add(itemOf(call))).key }),
    queue_flush: (call) => queue(call).flush(),
    queue_list: async (call) => ({ entries: (await queue(call).entries()).map(({ key, rejection }) => ({ key, rejection: rejection?.code })) }),
    async queue_resolve(call) {
      const entries = await queue(call).entries();
      await queue(call).resolve(entries.find(({ key }) => key === call.key), call.action);
    },
  };

  return async (line) => {
    const call = Object.fromEntries(Object.entries(decode(line)).filter(([, value]) => value !== null));
    try {
      return encode({ call: call.call, ok: (await operations[call.op](call)) ?? {} });
    } catch (error) {
      return encode({ call: call.call, error: { code: codeOf(error), message: String(error?.message ?? error) } });
    }
  };
}
