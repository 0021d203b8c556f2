"""The blocking interface: wrappers that run the classes of the asyncio interface over blocking I/O."""

import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Sequence
from contextlib import suppress
from types import EllipsisType
from typing import Any, Concatenate, Self

import httpx

from ._async import AsyncAggregate, AsyncClient
from ._http import Cluster
from ._identity import Identity
from ._io import BlockingIo, run_blocking
from ._live import AsyncLiveQuery
from ._positions import Positions
from ._reads import AsyncView
from ._streams import AsyncStream
from ._values import Groups, Message, Page, Snapshot
from ._worker import AsyncWorker


class _Wrapper[Inner]:
    def __init__(self, inner: Inner) -> None:
        self._inner = inner


def _forward[Inner, **P, T, U](
    method: Callable[Concatenate[Inner, P], T], convert: Callable[[T], U]
) -> Callable[Concatenate[_Wrapper[Inner], P], U]:
    """Wraps `method` to `convert` its result, keeping its parameters and documentation."""

    def forwarded(self: _Wrapper[Inner], /, *args: P.args, **kwargs: P.kwargs) -> U:
        return convert(method(self._inner, *args, **kwargs))

    # Avoid `functools.wraps`. It sets `__wrapped__`, which makes `unittest.mock` treat the wrapper as async.
    forwarded.__name__, forwarded.__doc__ = method.__name__, method.__doc__
    forwarded.__qualname__ = method.__qualname__.removeprefix("Async")
    signature = inspect.signature(method).replace(return_annotation=inspect.Signature.empty)
    forwarded.__dict__["__signature__"] = signature
    return forwarded


def _blocking[Inner, **P, T](
    method: Callable[Concatenate[Inner, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[_Wrapper[Inner], P], T]:
    return _forward(method, run_blocking)


def _iterating[Inner, **P, T](
    method: Callable[Concatenate[Inner, P], AsyncIterator[T]],
) -> Callable[Concatenate[_Wrapper[Inner], P], Iterator[T]]:
    async def take(items: AsyncIterator[T]) -> T:
        return await anext(items)

    def iterate(items: AsyncIterator[T]) -> Iterator[T]:
        with suppress(StopAsyncIteration):
            while True:
                yield run_blocking(take(items))

    return _forward(method, iterate)


class LiveQuery[T](_Wrapper[AsyncLiveQuery[T]]):
    """An endless iterator of a query's snapshots, for one reader. A slow reader skips to the newest.

    Reconnects indefinitely during an outage. Raises `NotAppliedError` if the node refuses the query; iterating again
    then restarts the query.
    """

    def close(self) -> None:
        """Ends the iteration, even if it is waiting in another thread."""
        run_blocking(self._inner.close())

    def __iter__(self) -> LiveQuery[T]:
        return self

    def __next__(self) -> Snapshot[T]:
        try:
            return run_blocking(self._inner.__anext__())
        except StopAsyncIteration:
            raise StopIteration from None

    def __enter__(self) -> LiveQuery[T]:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Stream(_Wrapper[AsyncStream]):
    """An endless iterator of messages, for one reader. Entering it as a context manager connects at once.

    Outages are logged and retried indefinitely. A 401 is retried likewise if `token` is a function. After an
    exception, iterating again resumes at `cursor`.
    """

    close = _blocking(AsyncStream.close)

    @property
    def cursor(self) -> str | None:
        """Where to resume after the last message returned. It also advances over events that a filter omits."""
        return self._inner.cursor

    def __iter__(self) -> Stream:
        return self

    def __next__(self) -> Message:
        try:
            return run_blocking(self._inner.__anext__())
        except StopAsyncIteration:
            raise StopIteration from None

    def __enter__(self) -> Self:
        run_blocking(self._inner.__aenter__())
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Worker(_Wrapper[AsyncWorker]):
    """Handles a subscription's events one at a time, at least once each, in the thread that calls `run`."""

    run = _blocking(AsyncWorker.run)
    stop = _forward(AsyncWorker.stop, lambda _: None)


class Aggregate(_Wrapper[AsyncAggregate]):
    """One aggregate, which need not exist yet."""

    send = _blocking(AsyncAggregate.send)
    read = _blocking(AsyncAggregate.read)
    history = _iterating(AsyncAggregate.history)
    watch = _forward(AsyncAggregate.watch, Stream)


class View(_Wrapper[AsyncView]):
    """A read model.

    A read reflects this client's writes and the positions in `after`, or fails with `view-behind`. `allow_stale=True`
    skips waiting for the client's writes. With `max_lag`, a node refuses the read if its answer may be more than that
    many seconds old. The client then tries the other nodes before it fails.
    """

    get = _blocking(AsyncView.get)
    list = _blocking(AsyncView.list)
    pages = _iterating(AsyncView.pages)
    rows = _iterating(AsyncView.rows)
    live = _forward(AsyncView.live, LiveQuery[Page])
    live_groups = _forward(AsyncView.live_groups, LiveQuery[Groups])
    group = _blocking(AsyncView.group)
    walk = _blocking(AsyncView.walk)
    csv = _blocking(AsyncView.csv)
    changes = _forward(AsyncView.changes, Stream)


class Client(_Wrapper[AsyncClient]):
    """A cluster's client, from `connect`. Its reads reflect its own writes. Safe across threads and forks."""

    aggregate = _forward(AsyncClient.aggregate, Aggregate)
    view = _forward(AsyncClient.view, View)
    holder = _blocking(AsyncClient.holder)
    batch = _blocking(AsyncClient.batch)
    batch_transactions = _blocking(AsyncClient.batch_transactions)
    transaction = _blocking(AsyncClient.transaction)
    events = _forward(AsyncClient.events, Stream)
    worker = _forward(AsyncClient.worker, Worker)
    export_positions = _forward(AsyncClient.export_positions, str)
    set_token = _forward(AsyncClient.set_token, lambda _: None)
    close = _blocking(AsyncClient.close)

    def session(
        self,
        positions: str = "",
        *,
        token: str | Callable[[], str | None] | EllipsisType | None = ...,
        on_unauthorized: Callable[[], object] | None = None,
    ) -> Client:
        """Returns a client that shares these connections but has its own positions and token, for example per user.

        If `token` is omitted, the new client starts with this client's token. With `token=None`, it sends no token.
        """
        return Client(self._inner.session(positions, token=token, on_unauthorized=on_unauthorized))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def connect(
    urls: str | Sequence[str],
    *,
    token: str | Callable[[], str | None] | None = None,
    on_unauthorized: Callable[[], object] | None = None,
    positions: str = "",
    ordered: bool = False,
    follow_leaders: bool = True,
    retry_for: float = 30,
    timeout: float = 15,
    max_backoff: float = 5,
    silence: float = 45,
    view_wait: float = 2,
    http_client: Callable[[], httpx.Client] | None = None,
) -> Client:
    """Makes a client. It connects at its first call. Times are in seconds.

    :param urls: The nodes. The client stays with one until a connection error, timeout, 502, 503 or 504.
    :param token: A bearer token, or a function that returns the current one before each attempt.
    :param on_unauthorized: Called after a 401, before `token` is called again. Use it to clear a cached token.
    :param positions: The `export_positions()` of another client. Reads of views then reflect that client's writes.
    :param ordered: Makes a write wait for the outcome of earlier writes to its aggregates, from any thread or session.
    :param follow_leaders: Sends writes and fresh reads straight to their shard's leader, if it is among `urls`.
    :param retry_for: The time after which a call starts no further attempt.
    :param timeout: The limit for an attempt to connect, to send, and to get its answer, not counting its `wait`.
    :param max_backoff: The longest pause between attempts, unless `Retry-After` asks for more.
    :param silence: A stream reconnects if it receives nothing for this long. Nodes send a keep-alive every 15 seconds.
    :param view_wait: How long a node may wait, in each attempt, for a view to include the client's writes.
    :param http_client: Makes an httpx client, for TLS or proxy settings. Calls and streams use separate clients.
    """
    known = Positions(positions)
    io = BlockingIo(http_client)
    identity = Identity(token, on_unauthorized)
    cluster = Cluster(io, urls, identity, retry_for, timeout, max_backoff, silence, view_wait, ordered, follow_leaders)
    return Client(AsyncClient(cluster, known))
