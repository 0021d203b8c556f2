"""The iterator through which an application reads a live query."""

from collections.abc import Callable, Sequence
from copy import deepcopy
from dataclasses import replace
from typing import Any

from ._feed import Feed, Feeds, Subscriber
from ._http import Reply
from ._positions import Positions
from ._values import Snapshot

_TOKEN_POLL_S = 2


class AsyncLiveQuery[T]:
    """An endless iterator of a query's snapshots, for one reader. A slow reader skips to the newest.

    Reconnects indefinitely during an outage. Raises `NotAppliedError` if the node refuses the query; iterating again
    then restarts the query.
    """

    def __init__(
        self,
        feeds: Feeds,
        positions: Positions,
        path: str,
        query: Sequence[tuple[str, str]],
        parse: Callable[[Reply], T],
    ) -> None:
        self._feeds = feeds
        self._positions = positions
        self._path = path
        self._query = query
        self._parse = parse
        self._joined: tuple[Feed, Subscriber] | None = None
        self._shown = _essence(Snapshot("loading"))
        self._is_reading = False
        self._is_closed = False

    def __aiter__(self) -> AsyncLiveQuery[T]:
        return self

    async def __anext__(self) -> Snapshot[T]:
        if self._is_reading:
            raise RuntimeError("another thread or task is reading this query")
        self._is_reading = True
        try:
            while subscriber := await self._subscribe():
                snapshot = subscriber.snapshot
                if (essence := _essence(snapshot)) != self._shown:
                    self._shown = essence
                    # Return a copy: the application may mutate the result, which the feed reuses in
                    # later snapshots.
                    return replace(snapshot, result=deepcopy(snapshot.result))
                with self._feeds.cluster.identity.on_set(subscriber.signal.set):
                    await subscriber.signal.wait(_TOKEN_POLL_S)
        finally:
            self._is_reading = False
        raise StopAsyncIteration

    async def __aenter__(self) -> AsyncLiveQuery[T]:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __del__(self) -> None:
        # A finaliser must not take a lock, so only set a flag. The feed checks it on its next
        # message.
        if self._joined:
            self._joined[1].is_ended = True

    async def close(self) -> None:
        """Ends the iteration, even if it is waiting in another thread or task."""
        self._is_closed = True
        self._leave()

    def _leave(self) -> None:
        if self._joined:
            feed, subscriber = self._joined
            if feed.owner == self._feeds.cluster.io.owner():
                subscriber.end()
                feed.wake()

    async def _subscribe(self) -> Subscriber | None:
        """This query's subscriber in the current user's feed; `None` once closed."""
        cluster, cursor = self._feeds.cluster, None
        token = await cluster.identity.current(cluster.io)
        if self._is_closed:
            self._leave()
            return None
        if cluster.io.is_closed:
            raise RuntimeError("the client is closed")
        if self._joined:
            feed, subscriber = self._joined
            if feed.serves(token):
                if not subscriber.is_ended:
                    return subscriber
                if error := subscriber.error:
                    subscriber.error = None
                    raise error
            self._leave()
            # A token function whose result keeps changing must not cause a busy loop.
            await cluster.io.sleep(cluster.backoff(0))
            cursor = subscriber.cursor
        after = self._positions.export()
        subscriber = Subscriber(self._path, self._query, after, cursor, self._parse, cluster.io.signal())
        self._joined = self._feeds.join(subscriber, token), subscriber
        return subscriber


def _essence(snapshot: Snapshot[Any]) -> object:
    """The snapshot fields that are compared to detect a change."""
    lag = snapshot.lag or {}
    result = snapshot.result and replace(snapshot.result, lag={})
    behind = lag if snapshot.status == "behind" else (lag.get("dead_letters"), lag.get("outdated"))
    return snapshot.status, result, behind, snapshot.error and snapshot.error.code
