"""View queries, and reads that wait for given log positions."""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Literal, Protocol
from uuid import UUID

import httpx

from . import _positions
from ._errors import NotAppliedError, PositionUnknownError
from ._feed import Feeds
from ._http import Call, Cluster, Failure, Reply, Request, duration, segment
from ._io import Exchange
from ._live import AsyncLiveQuery
from ._positions import Positions
from ._query import Where, key_filters_of, query_of, text_of
from ._streams import AsyncStream
from ._values import Group, Groups, Page, Walk, with_timeline

type _Send[T] = Callable[[Request], Awaitable[T | Failure]]


class _BinaryFile(Protocol):
    def write(self, data: bytes, /) -> object: ...


class AsyncView:
    """A read model.

    A read reflects this client's writes and the positions in `after`, or fails with `view-behind`. `allow_stale=True`
    skips waiting for the client's writes. With `max_lag`, a node refuses the read if its answer may be more than that
    many seconds old. The client then tries the other nodes before it fails.
    """

    def __init__(self, cluster: Cluster, positions: Positions, feeds: Feeds, name: str) -> None:
        self._feeds = feeds
        self._cluster = cluster
        self._positions = positions
        self._path = f"/v1/views/{segment(name)}"

    async def get(
        self, key: str | int | UUID, *, after: str = "", allow_stale: bool = False, max_lag: float | None = None
    ) -> dict[str, Any] | None:
        """The row with this key, or `None`."""

        def parse(reply: Reply) -> dict[str, Any]:
            del reply.body["lag"]
            return with_timeline(reply.body, reply.timeline)

        # Escape the key "changes", whose path would otherwise be the route of the view's change stream.
        name = "%63hanges" if key == "changes" else segment(text_of(key))
        result = await self._read(f"{self._path}/{name}", [], after, allow_stale, max_lag, self._json(parse))
        return found(result, "row-not-found")

    async def list(
        self,
        where: Where | None = None,
        *,
        sort: str | None = None,
        limit: int | None = None,
        cursor: str | None = None,
        after: str = "",
        allow_stale: bool = False,
        max_lag: float | None = None,
    ) -> Page:
        """One page of rows. `where` holds query parameters, as in `{"owner[in]": ["ada"], "page[count]": True}`.

        `where` may also be a list of such mappings. A row must match all their filters, even several on one column.
        """
        query = query_of(where, {"sort": sort, "limit": limit, "cursor": cursor})
        return _required(await self._read(self._path, query, after, allow_stale, max_lag, self._json(_page)))

    async def pages(
        self,
        where: Where | None = None,
        *,
        sort: str | None = None,
        page_size: int = 1000,
        after: str = "",
        allow_stale: bool = False,
        max_lag: float | None = None,
    ) -> AsyncIterator[Page]:
        """All pages of `list`, fetched lazily, so they are not one consistent snapshot."""
        query = query_of(where, {"sort": sort, "limit": page_size})
        while True:
            page = _required(await self._read(self._path, query, after, allow_stale, max_lag, self._json(_page)))
            yield page
            if page.next_cursor is None:
                return
            query = [*(pair for pair in query if pair[0] != "cursor"), ("cursor", page.next_cursor)]

    async def rows(
        self,
        where: Where | None = None,
        *,
        sort: str | None = None,
        page_size: int = 1000,
        after: str = "",
        allow_stale: bool = False,
        max_lag: float | None = None,
    ) -> AsyncIterator[dict[str, Any]]:
        """The rows of all `pages`."""
        pages = self.pages(where, sort=sort, page_size=page_size, after=after, allow_stale=allow_stale, max_lag=max_lag)
        async for page in pages:
            for row in page.rows:
                yield row

    def live(
        self, where: Where | None = None, *, sort: str | None = None, limit: int | None = None
    ) -> AsyncLiveQuery[Page]:
        """Yields the first page of `list` whenever it changes. A session's live queries share a connection."""
        query = query_of(where, {"sort": sort, "limit": limit})
        return AsyncLiveQuery(self._feeds, self._positions, self._path, query, _page)

    def live_groups(
        self,
        where: Where | None = None,
        *,
        by: str | Sequence[str] | None = None,
        select: str | Sequence[str] = "count",
        having: str | Sequence[str] = (),
        zone: str | None = None,
        sort: str | None = None,
        limit: int | Literal["all"] = "all",
    ) -> AsyncLiveQuery[Groups]:
        """Yields the result of `group` whenever it changes."""
        query = query_of(where, _grouping(by, select, zone) | {"sort": sort, "limit": limit}) + _having(having)
        return AsyncLiveQuery(self._feeds, self._positions, self._path, query, _groups)

    async def group(
        self,
        where: Where | None = None,
        *,
        by: str | Sequence[str] | None = None,
        select: str | Sequence[str] = "count",
        having: str | Sequence[str] = (),
        zone: str | None = None,
        sort: str | None = None,
        limit: int | Literal["all"] = "all",
        after: str = "",
        allow_stale: bool = False,
        max_lag: float | None = None,
    ) -> Groups:
        """Groups the matching rows, as in `by=["status", "paid_at:day"], select=["count", "sum:cents"]`.

        Without `by`, all rows form one group. `zone` is the time zone of buckets such as `:day`, by default UTC.
        `having` keeps the groups that meet all of its conditions, such as `"count:gte:22"`.
        Any column, including those in `where`, may come from a linked view, as in `"customer.country"`.
        """
        query = query_of(where, _grouping(by, select, zone) | {"sort": sort, "limit": limit}) + _having(having)
        return _required(await self._read(self._path, query, after, allow_stale, max_lag, self._json(_groups)))

    async def walk(
        self,
        where: Where | None = None,
        *,
        edge: tuple[str, str],
        start: str | int | UUID,
        depth: int = 1,
        limit: int | Literal["all"] = "all",
        after: str = "",
        allow_stale: bool = False,
        max_lag: float | None = None,
    ) -> Walk:
        """Walks a graph, and returns the matching rows within `depth` steps of `start`.

        Each row is an edge from the first column in `edge` to the second.
        """

        def parse(reply: Reply) -> Walk:
            rows = [with_timeline(row, reply.timeline) for row in reply.body["rows"]]
            return Walk(rows, reply.body["truncated"], reply.body["lag"])

        query = query_of(
            where, {"walk[edge]": edge, "walk[from]": text_of(start), "walk[depth]": depth, "limit": limit}
        )
        return _required(await self._read(self._path, query, after, allow_stale, max_lag, self._json(parse)))

    async def csv(
        self,
        where: Where | None = None,
        *,
        to: _BinaryFile,
        form: Literal["spreadsheet", "exact"] | None = None,
        fields: str | Sequence[str] | None = None,
        by: str | Sequence[str] | None = None,
        select: str | Sequence[str] | None = None,
        having: str | Sequence[str] = (),
        zone: str | None = None,
        sort: str | None = None,
        after: str = "",
        allow_stale: bool = False,
        max_lag: float | None = None,
    ) -> None:
        """Writes all matching rows to the binary file `to` as UTF-8 CSV. With `by` or `select`, writes groups instead.

        By default, values that a spreadsheet would run as formulas are escaped. `form="spreadsheet"` also adds a byte
        order mark; `form="exact"` keeps values unchanged. If this method raises, the file may be incomplete. With
        `connect_async`, the file's `write` may be `async`.
        """

        async def send(request: Request) -> Exchange | Failure:
            media_type = f"text/csv; charset=utf-8; form={form}" if form else "text/csv"
            request.headers["Accept"] = media_type
            return await Call(self._cluster).open(request, media_type)

        query = query_of(where, _grouping(by, select, zone) | {"sort": sort, "page[fields]": fields}) + _having(having)
        exchange = _required(await self._read(self._path, query, after, allow_stale, max_lag, send))
        try:
            while (chunk := await exchange.read()) is not None:
                await self._cluster.io.resolve(to.write(chunk))
        except httpx.RequestError as error:
            raise NotAppliedError(f"the CSV download was interrupted: {error!r}") from error
        finally:
            await exchange.close()

    def changes(self, where: Mapping[str, object] | None = None, *, cursor: str | None = None) -> AsyncStream:
        """Streams the keys of changed rows; after a `reset`, read all rows again. `where` filters the key column."""
        return AsyncStream(self._cluster, f"{self._path}/changes", key_filters_of(where), cursor, is_of_view=True)

    def _json[T](self, parse: Callable[[Reply], T]) -> _Send[T]:
        return lambda request: Call(self._cluster).fetch(request, parse)

    async def _read[T](
        self,
        path: str,
        query: Sequence[tuple[str, str]],
        after: str,
        allow_stale: bool,
        max_lag: float | None,
        send: _Send[T],
    ) -> T | Failure:
        after = _positions.render(_positions.parse(after, "" if allow_stale else self._positions.export()))
        wait = self._cluster.view_wait if after else 0
        request = Request("GET", path, [*query, ("wait", duration(wait))] if after else query, wait=wait)
        if max_lag is not None:
            request.headers["Phalanx-Max-Lag"] = duration(max_lag)
        return await read_at(self._positions, request, after, send)


def _page(reply: Reply) -> Page:
    body = reply.body
    rows = [with_timeline(row, reply.timeline) for row in body["rows"]]
    return Page(rows, body["next_cursor"], body["lag"], body.get("total"), body.get("total_capped", False))


def _groups(reply: Reply) -> Groups:
    groups = [
        Group(each["by"], each.get("count"), *(each.get(verb, {}) for verb in ("sum", "avg", "min", "max", "distinct")))
        for each in reply.body["groups"]
    ]
    return Groups(groups, reply.body["truncated"], reply.body["lag"])


def _grouping(by: Sequence[str] | None, select: Sequence[str] | None, zone: str | None) -> dict[str, object]:
    return {"group[by]": by or None, "group[select]": select, "group[zone]": zone}


def _having(conditions: str | Sequence[str]) -> list[tuple[str, str]]:
    """Sends each condition as a parameter of its own, because its value may contain commas."""
    return [("group[having]", each) for each in ([conditions] if isinstance(conditions, str) else conditions)]


async def read_at[T](positions: Positions, request: Request, after: str, send: _Send[T]) -> T | Failure:
    """Sends a read that must reflect the log positions in `after`.

    If the cluster does not know those positions, for example after a restore, this drops the lost ones from
    `positions` and raises `PositionUnknownError`.
    """
    if _positions.parse(after):
        request = replace(request, query=[*request.query, ("after", after)])
    result = await send(request)
    if isinstance(result, Failure) and result.problem:
        # A position from a cluster with a different shard count may name a shard that does not exist here.
        is_malformed = result.code == "invalid-query" and result.problem.body.get("parameter") == "after"
        if result.code == "position-unknown" or is_malformed:
            positions.drop(after, result.timeline)
            raise PositionUnknownError(result.message, replace(result.problem, code="position-unknown"))
    return result


def found[T](result: T | Failure, absent_code: str) -> T | None:
    return None if isinstance(result, Failure) and result.code == absent_code else _required(result)


def _required[T](result: T | Failure) -> T:
    if isinstance(result, Failure):
        raise result.error()
    return result
