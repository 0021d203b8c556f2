"""The asyncio interface. The blocking interface runs these same classes over blocking I/O."""

import re
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any, TypeVar
from uuid import UUID

import httpx

from . import _commands, _positions
from ._commands import BatchResult
from ._errors import PositionUnknownError
from ._http import Call, Cluster, Failure, Reply, Request, duration, segment
from ._io import AsyncIo
from ._json import Body
from ._positions import Positions
from ._query import filters_of, joined, text_of
from ._streams import AsyncStream
from ._values import (
    Accepted,
    AggregateId,
    Command,
    Committed,
    Condition,
    Page,
    Rejected,
    SequenceNumber,
    State,
    condition,
    id_of,
    with_timeline,
)
from ._worker import AsyncWorker, Event

T = TypeVar("T")


def connect_async(
    urls: str | Sequence[str],
    *,
    token: str | Callable[[], str | Awaitable[str | None] | None] | None = None,
    on_unauthorized: Callable[[], object] | None = None,
    positions: str = "",
    retry_for: float = 30,
    timeout: float = 15,
    max_backoff: float = 5,
    silence: float = 45,
    view_wait: float = 2,
    http_client: Callable[[], httpx.AsyncClient] | None = None,
) -> "AsyncClient":
    """Like `connect`, for asyncio. Callbacks may be `async`."""
    known = Positions(positions)
    io = AsyncIo(http_client)
    cluster = Cluster(io, urls, token, on_unauthorized, retry_for, timeout, max_backoff, silence, view_wait)
    return AsyncClient(cluster, known)


class AsyncClient:
    """A cluster's client, from `connect_async`. Its reads reflect its own writes."""

    def __init__(self, cluster: Cluster, positions: Positions, *, is_session: bool = False) -> None:
        self._cluster = cluster
        self._positions = positions
        self._is_session = is_session

    async def __aenter__(self) -> "AsyncClient":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Closes the connections. Does nothing on a session, which only borrows them."""
        if not self._is_session:
            await self._cluster.io.close()

    def export_positions(self) -> str:
        """The positions of this client's writes, as text for `session` or `connect` in another process."""
        return self._positions.export()

    def session(self, positions: str = "") -> "AsyncClient":
        """A client with the same connections and its own positions, such as those from one user's cookie."""
        return AsyncClient(self._cluster, Positions(positions), is_session=True)

    def aggregate(self, aggregate_type: str, aggregate_id: AggregateId) -> "AsyncAggregate":
        return AsyncAggregate(self._cluster, self._positions, aggregate_type, id_of(aggregate_id))

    def view(self, name: str) -> "AsyncView":
        return AsyncView(self._cluster, self._positions, name)

    async def batch(
        self, commands: Iterable[Command], *, lasting: bool = False, resend: bool = False
    ) -> list[BatchResult]:
        """Sends up to 1,000 commands, not atomically, and returns a result for each. Check every `ok`.

        With `lasting`, the keys never expire, and rejections are stored under them too. `resend` is as for `send`.
        """
        return await _commands.send_batch(self._cluster, self._positions, list(commands), lasting, resend)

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
    ) -> Committed | Rejected:
        """Runs a named transaction with its `body`, or a list of up to 100 items. Raises as `send` does."""
        if isinstance(name_or_items, str):
            path = f"/v1/transactions/{segment(name_or_items)}"
            request = _commands.keyed_request(path, body, key, resend, wait, occurred_at)
        elif body is not None:
            raise ValueError("only a named transaction takes a body")
        else:
            items = list(name_or_items)
            listed = _commands.transaction_body(items)
            request = _commands.keyed_request("/v1/transactions", listed, key, resend, wait, occurred_at)
            request.headers.update(_commands.timeline_header(item.if_match for item in items))
        return await _commands.send_transaction(self._cluster, self._positions, request, resend)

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
        return AsyncStream(self._cluster, self._positions, "/v1/events", [*query, ("after", after)], cursor)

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
        state: bool = False,
    ) -> Accepted | Rejected:
        """Sends a command, which is stored at most once however often it is retried.

        `if_match` is a `version`, a `sequence_number` from this library, or 0 for "does not exist". `wait` waits
        that many seconds for the command's effects. `state` adds the state after the command to the result.
        `resend` says that another client or process may have sent this `key`, so only an acceptance is certain.

        Raises `NotAppliedError` if nothing was stored, and `UnknownOutcomeError` if something may be. After a
        cancellation or `KeyboardInterrupt`, ask `unknown_outcome`.
        """
        path = f"{self._path}/commands/{segment(command)}"
        request = _commands.keyed_request(path, body, key, resend, wait, occurred_at)
        if if_match is not None:
            number = condition(if_match)
            request.headers.update({"If-Match": f'"{number:d}"'} if number else {"If-None-Match": "*"})
            request.headers.update(_commands.timeline_header([number]))
        if state:
            request = replace(request, query=[*request.query, ("state", "true")])
        return await _commands.send_command(self._cluster, self._positions, request, resend)

    async def read(self, *, justification: str | None = None, after: str | None = None) -> State | None:
        """A fresh read; `None` if the aggregate does not exist.

        It needs a reason: this client's own write, the position of another write, or a declared justification.
        """

        def parse(reply: Reply) -> State:
            number = SequenceNumber(reply.body["sequence_number"], reply.timeline)
            return State(reply.body["state"], number, reply.body["position"])

        if justification and not re.fullmatch(r"[!-~]+( [!-~]+)*", justification):
            raise ValueError(f"a justification is an ASCII name, not {justification!r}")
        headers = {"Phalanx-Justification": justification} if justification else {}
        request = Request("GET", self._path, headers=headers)
        after = after or self._positions.of(self._name)
        result = await _read(self._cluster, self._positions, request, after, parse)
        return _found(result, "aggregate-not-found")

    def watch(self, *, cursor: str | None = None) -> AsyncStream:
        """Streams the aggregate's `state`, and then each `change`."""
        return AsyncStream(self._cluster, self._positions, f"{self._path}/watch", [], cursor, is_watch=True)


class AsyncView:
    """A read model. A read includes this client's writes and the positions in `after`, or fails with `view-behind`.

    `allow_stale=True` leaves the client's writes out of that.
    """

    def __init__(self, cluster: Cluster, positions: Positions, name: str) -> None:
        self._cluster = cluster
        self._positions = positions
        self._path = f"/v1/views/{segment(name)}"

    async def get(self, key: str | int | UUID, *, after: str = "", allow_stale: bool = False) -> dict[str, Any] | None:
        """The row with this key, or `None`."""

        def parse(reply: Reply) -> dict[str, Any]:
            del reply.body["lag"]
            return with_timeline(reply.body, reply.timeline)

        # Unescaped, this key is the route of the change stream.
        name = "%63hanges" if key == "changes" else segment(text_of(key))
        return _found(await self._read(f"{self._path}/{name}", [], after, allow_stale, parse), "row-not-found")

    async def list(
        self,
        where: Mapping[str, object] | None = None,
        *,
        sort: str | None = None,
        limit: int | None = None,
        cursor: str | None = None,
        after: str = "",
        allow_stale: bool = False,
    ) -> Page:
        """One page of rows. `where` holds query parameters, as in `{"owner[in]": ["ada"], "page[count]": True}`."""

        def parse(reply: Reply) -> Page:
            body = reply.body
            rows = [with_timeline(row, reply.timeline) for row in body["rows"]]
            return Page(rows, body["next_cursor"], body["lag"], body.get("total"), body.get("total_capped", False))

        paging = {"sort": sort, "limit": limit, "cursor": cursor}
        query = filters_of(where) + [(name, joined(value)) for name, value in paging.items() if value is not None]
        result = await self._read(self._path, query, after, allow_stale, parse)
        if isinstance(result, Failure):
            raise result.error()
        return result

    def changes(self, where: Mapping[str, object] | None = None, *, cursor: str | None = None) -> AsyncStream:
        """Streams the keys of changed rows; after a `reset`, read all rows again. `where` filters the key column."""
        return AsyncStream(self._cluster, self._positions, f"{self._path}/changes", filters_of(where), cursor)

    async def _read(
        self, path: str, query: Sequence[tuple[str, str]], after: str, allow_stale: bool, parse: Callable[[Reply], T]
    ) -> T | Failure:
        after = _positions.render(_positions.parse(after, "" if allow_stale else self._positions.export()))
        wait = self._cluster.view_wait if after else 0
        request = Request("GET", path, [*query, ("wait", duration(wait))] if after else query, wait=wait)
        return await _read(self._cluster, self._positions, request, after, parse)


async def _read(
    cluster: Cluster, positions: Positions, request: Request, after: str, parse: Callable[[Reply], T]
) -> T | Failure:
    """Reads at `after`. Raises `PositionUnknownError` for positions of another history, and drops them."""
    if _positions.parse(after):
        request = replace(request, query=[*request.query, ("after", after)])
    result = await Call(cluster).fetch(request, parse)
    if isinstance(result, Failure) and result.problem:
        # A position from a cluster with another number of shards may name a wrong shard.
        is_malformed = result.code == "invalid-query" and result.problem.body.get("parameter") == "after"
        if result.code == "position-unknown" or is_malformed:
            positions.drop(after, result.timeline)
            raise PositionUnknownError(result.message, replace(result.problem, code="position-unknown"))
    return result


def _found(result: T | Failure, absent_code: str) -> T | None:
    if not isinstance(result, Failure):
        return result
    if result.code == absent_code:
        return None
    raise result.error()
