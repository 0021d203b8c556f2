"""The asyncio interface. The blocking interface runs these same classes over blocking I/O."""

import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from types import EllipsisType
from typing import Self

import httpx

from . import _commands
from ._commands import BatchResult, TransactionBatchResult
from ._feed import Feeds
from ._http import Call, Cluster, Reply, Request, segment
from ._identity import Identity, Token
from ._io import AsyncIo
from ._json import Body, encode
from ._leaders import shard_key_of
from ._positions import Positions
from ._query import joined
from ._reads import AsyncView, found, read_at
from ._streams import AsyncStream
from ._values import (
    Accepted,
    AggregateId,
    Command,
    Committed,
    Condition,
    Rejected,
    SequenceNumber,
    State,
    Transaction,
    condition,
    id_of,
)
from ._worker import AsyncWorker, Event


def connect_async(
    urls: str | Sequence[str],
    *,
    token: str | Callable[[], str | Awaitable[str | None] | None] | None = None,
    on_unauthorized: Callable[[], object] | None = None,
    positions: str = "",
    ordered: bool = False,
    follow_leaders: bool = True,
    retry_for: float = 30,
    timeout: float = 15,
    max_backoff: float = 5,
    silence: float = 45,
    view_wait: float = 2,
    http_client: Callable[[], httpx.AsyncClient] | None = None,
) -> AsyncClient:
    """Like `connect`, for asyncio. Callbacks may be `async`."""
    known = Positions(positions)
    io = AsyncIo(http_client)
    identity = Identity(token, on_unauthorized)
    cluster = Cluster(io, urls, identity, retry_for, timeout, max_backoff, silence, view_wait, ordered, follow_leaders)
    return AsyncClient(cluster, known)


class AsyncClient:
    """A cluster's client, from `connect_async`. Its reads reflect its own writes."""

    def __init__(self, cluster: Cluster, positions: Positions, *, is_session: bool = False) -> None:
        self._cluster = cluster
        self._positions = positions
        self._is_session = is_session
        self._feeds = Feeds(cluster)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Closes the connections. Does nothing on a client from `session`, which uses its parent's connections."""
        if not self._is_session:
            await self._cluster.io.close()

    def export_positions(self) -> str:
        """The positions of this client's writes, for `session` or `connect` in another process."""
        return self._positions.export()

    def session(
        self,
        positions: str = "",
        *,
        token: Token | EllipsisType = ...,
        on_unauthorized: Callable[[], object] | None = None,
    ) -> AsyncClient:
        """Returns a client that shares these connections but has its own positions and token, for example per user.

        If `token` is omitted, the new client starts with this client's token. With `token=None`, it sends no token.
        """
        if isinstance(token, EllipsisType):
            own = self._cluster.identity
            token, on_unauthorized = own.source, on_unauthorized or own.on_unauthorized
        cluster = self._cluster.with_identity(Identity(token, on_unauthorized))
        return AsyncClient(cluster, Positions(positions), is_session=True)

    def set_token(self, token: Token) -> None:
        """Replaces the token for later calls, and for open streams and live queries. Sessions keep theirs."""
        self._cluster.identity.set(token)

    def aggregate(self, aggregate_type: str, aggregate_id: AggregateId) -> AsyncAggregate:
        return AsyncAggregate(self._cluster, self._positions, aggregate_type, id_of(aggregate_id))

    def view(self, name: str) -> AsyncView:
        return AsyncView(self._cluster, self._positions, self._feeds, name)

    async def holder(self, aggregate_type: str, name: str, value: str) -> str | None:
        """The id of the aggregate that has `value`, exactly as the unique function `name` returns it.

        The answer reflects every acknowledged command. It is `None` if no aggregate that the caller may read has the
        value.
        """
        path = f"/v1/unique/{segment(aggregate_type)}/{segment(name)}"
        request = Request("POST", path, body=encode({"value": value}))
        result = await Call(self._cluster).fetch(request, lambda reply: str(reply.body["aggregate_id"]))
        return found(result, "aggregate-not-found")

    async def batch(
        self, commands: Iterable[Command], *, lasting: bool = False, resend: bool = False
    ) -> list[BatchResult]:
        """Sends up to 1,000 commands, not atomically, and returns a result for each. Check every `ok`.

        With `lasting`, the keys store rejections too, and outlast any retention. `resend` is as for `send`.
        """
        return await _commands.send_batch(self._cluster, self._positions, list(commands), lasting, resend)

    async def batch_transactions(
        self, transactions: Iterable[Transaction], *, resend: bool = False
    ) -> list[TransactionBatchResult]:
        """Sends up to 1,000 named transactions, and returns a result for each. Check every `ok`.

        Each is atomic, but the batch is not. Those that share a participant run in order, and stop at the first
        failure. `resend` is as for `send`.
        """
        return await _commands.send_transactions(self._cluster, self._positions, list(transactions), resend)

    async def transaction(
        self,
        name_or_items: str | Iterable[Command | Condition],
        /,
        body: Body | None = None,
        *,
        key: str | None = None,
        resend: bool = False,
        wait: float | None = None,
        occurred_at: datetime | None = None,
        metadata: Mapping[str, str] | None = None,
    ) -> Committed | Rejected:
        """Runs a named transaction with its `body`, or a list of up to 100 items. Raises as `send` does."""
        items: list[Command | Condition] = []
        if isinstance(name_or_items, str):
            path = f"/v1/transactions/{segment(name_or_items)}"
            request = _commands.keyed_request(path, body, key, resend, wait, occurred_at, metadata)
        elif body is not None:
            raise ValueError("only a named transaction takes a body")
        else:
            items = list(name_or_items)
            listed = _commands.transaction_body(items)
            request = _commands.keyed_request("/v1/transactions", listed, key, resend, wait, occurred_at, metadata)
            request = replace(request, timelines=_commands.timelines_of(item.if_match for item in items))
        aggregates = [(item.aggregate_type, id_of(item.aggregate_id)) for item in items]
        return await _commands.send_transaction(self._cluster, self._positions, aggregates, request, resend)

    def events(
        self,
        *,
        after: str = "start",
        cursor: str | None = None,
        aggregate_type: str | Sequence[str] | None = None,
        event_type: str | Sequence[str] | None = None,
        shards: str | Sequence[int] | None = None,
    ) -> AsyncStream:
        """Streams committed events. Without a `cursor`, it begins at `after`: `start`, `now`, or positions."""
        filters = {"aggregate_type": aggregate_type, "event_type": event_type, "shards": shards}
        query = [(name, joined(value)) for name, value in filters.items() if value is not None]
        return AsyncStream(self._cluster, "/v1/events", [*query, ("after", after)], cursor)

    def worker(
        self,
        subscription: str,
        handler: Callable[[Event], object],
        *,
        lease: float = 30,
        limit: int = 100,
        wait: float = 5,
        attempts: int = 3,
        handler_timeout: float = 600,
    ) -> AsyncWorker:
        """A worker that calls `handler` with each CloudEvent of a pull subscription. Start it with `run`.

        A handler that raises is called up to `attempts` times in one lease. The lease is extended until one call
        has taken `handler_timeout`. `wait` is the length of a pull, and so the longest delay of `stop` when idle.
        With `connect_async`, a handler that is not `async` runs in a thread.
        """
        return AsyncWorker(
            self._cluster,
            subscription,
            handler,
            lease=lease,
            limit=limit,
            wait=wait,
            attempts=attempts,
            handler_timeout=handler_timeout,
        )


class AsyncAggregate:
    """One aggregate, which need not exist yet."""

    def __init__(self, cluster: Cluster, positions: Positions, aggregate_type: str, aggregate_id: str) -> None:
        self._cluster = cluster
        self._positions = positions
        self._name = (aggregate_type, aggregate_id)
        self._path = f"/v1/aggregates/{segment(aggregate_type)}/{segment(aggregate_id)}"

    async def send(
        self,
        command: str,
        body: Body | None = None,
        *,
        key: str | None = None,
        resend: bool = False,
        if_match: int | str | None = None,
        wait: float | None = None,
        occurred_at: datetime | None = None,
        metadata: Mapping[str, str] | None = None,
        state: bool = False,
        event_data: bool = False,
    ) -> Accepted | Rejected:
        """Sends a command, which is stored at most once however often it is retried.

        `if_match` is a `version`, a `sequence_number` from this library, or 0 for "does not exist". `wait` waits
        that many seconds for the command's effects. `state` adds the state after the command to the result.
        `event_data` adds each event's `data`, such as an id that the server made.
        With your own `key`, a transient failure is an unknown outcome, because an earlier call may be stored.
        Set `resend` if another client or process has sent this `key` without learning the outcome. Every failure
        is then an unknown outcome, and a rejection is `uncertain`.

        Raises `NotAppliedError` if this call stored nothing, and `UnknownOutcomeError` if the command may be stored.
        After a cancellation or `KeyboardInterrupt`, pass the exception to `unknown_outcome`.
        """
        path = f"{self._path}/commands/{segment(command)}"
        request = _commands.keyed_request(path, body, key, resend, wait, occurred_at, metadata)
        if if_match is not None:
            number = condition(if_match)
            request.headers.update({"If-Match": f'"{number:d}"'} if number else {"If-None-Match": "*"})
            request = replace(request, timelines=_commands.timelines_of([number]))
        if event_data:
            request.headers["Prefer"] = "return=representation"
        if state:
            request = replace(request, query=[*request.query, ("state", "true")])
        return await _commands.send_command(self._cluster, self._positions, self._name, request, resend)

    async def read(self, *, justification: str | None = None, after: str | None = None) -> State | None:
        """Returns the state, which reflects every acknowledged command, or `None` if the aggregate does not exist.

        The node refuses the read unless this client has written to the aggregate, `after` is the position of a
        write to it, or `justification` is a name that the aggregate's type declares.
        """

        def parse(reply: Reply) -> State:
            number = SequenceNumber(reply.body["sequence_number"], reply.timeline)
            return State(reply.body["state"], number, reply.body["position"])

        if justification and not re.fullmatch(r"[!-~]+( [!-~]+)*", justification):
            raise ValueError(f"`justification` must be ASCII words separated by single spaces, not {justification!r}")
        headers = {"Phalanx-Justification": justification} if justification else {}
        request = Request("GET", self._path, headers=headers, shard_key=shard_key_of(self._name))
        after = after or self._positions.of(self._name)
        result = await read_at(self._positions, request, after, lambda it: Call(self._cluster).fetch(it, parse))
        return found(result, "aggregate-not-found")

    async def history(self, *, from_sequence: int = 1, stored: bool = False) -> AsyncIterator[Event]:
        """Yields the aggregate's CloudEvents in order, or none if it does not exist. Pages are fetched lazily.

        `stored` gives the events as they were written, without upcasting.
        """
        options = [("limit", "1000"), *([("stored", "true")] if stored else [])]
        start: str | None = str(from_sequence)
        while start is not None:
            request = Request("GET", f"{self._path}/events", [("from_sequence", start), *options], expects_array=True)
            reply = found(await Call(self._cluster).fetch(request, lambda it: it), "aggregate-not-found")
            if reply is None:
                return
            for event in reply.body["items"]:
                yield event
            following = re.search(r"from_sequence=(\d+)", reply.link)
            start = following[1] if following else None

    def watch(self, *, cursor: str | None = None) -> AsyncStream:
        """Streams the aggregate's `state`, and then each `change`."""
        return AsyncStream(self._cluster, f"{self._path}/watch", [], cursor, is_watch=True)
