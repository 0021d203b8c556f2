"""The connection behind live queries: a thread or task that keeps the newest result of each query.

Invariant: a query gets only results that were read for its own user, and resumes from its cursor after a reconnect.
"""

import itertools
import math
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any
from urllib.parse import urlencode

import httpx

from . import _positions
from ._http import Call, Cluster, Failure, Reply, Request, failure_of, is_of_standby, timeline_of
from ._identity import is_same_user
from ._io import Exchange, Signal
from ._json import decode_object, encode
from ._sse import Frame, Parser
from ._values import Snapshot

_MAX_QUERIES = 100
# A stream that is silent for this long is broken, because nodes send data at least every three seconds.
_SILENCE_S = 6
_BEHIND_S = 2


@dataclass(eq=False)
class Subscriber:
    """One query in a feed. The feed wakes the reader after updating `snapshot` or ending the query."""

    path: str
    query: Sequence[tuple[str, str]]
    after: str
    cursor: str | None
    parse: Callable[[Reply], Any]
    signal: Signal
    snapshot: Snapshot[Any] = field(default_factory=lambda: Snapshot("loading"))
    error: Exception | None = None
    is_following: bool = True
    is_ended: bool = False

    def parameters(self) -> Sequence[tuple[str, str]]:
        return [*self.query, ("after", self.after)] if self.after else self.query

    def show(self, **changes: Any) -> None:
        self.snapshot = replace(self.snapshot, **changes)
        self.signal.set()

    def show_result(self, reply: Reply) -> None:
        lag = reply.body["lag"]
        # If this sets `behind`, the node's `status` message resets it once the view catches up.
        lacks_events = lag["seconds"] >= _BEHIND_S and lag["events"] > 0
        status = "live" if self.is_following and not lacks_events else "behind"
        self.show(status=status, lag=lag, result=self.parse(reply), error=None)

    def show_lag(self, lag: dict[str, Any], is_following: bool) -> None:
        self.is_following = is_following
        if not self.snapshot.error and (self.snapshot.result or not is_following):
            self.show(status="live" if is_following else "behind", lag=lag)

    def show_failure(self, failure: Failure) -> None:
        self.show(status="reconnecting", error=failure.error())

    def end(self, error: Exception | None = None) -> None:
        self.error, self.is_ended = error or self.error, True
        self.signal.set()


class Feed:
    """One connection for up to 100 live queries with the same token. Ends when none remain."""

    def __init__(self, cluster: Cluster, token: str | None) -> None:
        self.token = token
        self._generation = cluster.identity.generation
        self.owner = cluster.io.owner()
        self.is_ended = False
        self._cluster = cluster
        self._lock = threading.Lock()
        self._names = map(str, itertools.count())
        self._subscribers: dict[str, Subscriber] = {}
        self._unanswered: set[str] = set()
        self._is_outdated = False
        self._exchange: Exchange | None = None
        self._failures = 0

    def serves(self, token: str | None) -> bool:
        """Whether the holder of this token can use this feed in the current process and event loop."""
        if self._generation != self._cluster.identity.generation or self.owner != self._cluster.io.owner():
            return False
        return token == self.token if token is None or self.token is None else is_same_user(token, self.token)

    def add(self, subscriber: Subscriber) -> bool:
        """Adds the subscriber. Returns `False` instead if the feed is full or has ended."""
        with self._lock:
            if self.is_ended or len(self._subscribers) >= _MAX_QUERIES:
                return False
            self._subscribers[next(self._names)] = subscriber
            self._is_outdated = True
        self.wake()
        return True

    def wake(self) -> None:
        """Drops the connection if a query was added or none remain."""
        if (exchange := self._exchange) and self._should_reopen():
            exchange.interrupt()

    async def run(self) -> None:
        error = None
        try:
            while not self._is_over():
                await self._connect()
        except Exception as failure:  # noqa: BLE001 - the readers raise it
            error = failure
        finally:
            self.is_ended = True
            for subscriber in self._active().values():
                subscriber.end(error)

    def _active(self) -> dict[str, Subscriber]:
        with self._lock:
            self._subscribers = {name: it for name, it in self._subscribers.items() if not it.is_ended}
            self.is_ended = self.is_ended or not self._subscribers
            return dict(self._subscribers)

    def _is_over(self) -> bool:
        return not self._active() or self.is_ended or self._cluster.io.is_closed

    def _should_reopen(self) -> bool:
        # Adding a query requires a new connection. Wait until the current queries have been answered, so that frequent
        # additions cannot keep them from getting a result.
        return self._is_over() or (self._is_outdated and not self._unanswered)

    def _has_user_of(self, call: Call) -> bool:
        """Whether the call's token is for this feed's user. If not, ends the feed, so that its readers resubscribe."""
        if call.token is not None and not self.serves(call.token):
            self.is_ended = True
        return not self.is_ended

    def _show_failure(self, failure: Failure) -> None:
        for subscriber in self._active().values():
            subscriber.show_failure(failure)

    async def _connect(self) -> None:
        cluster, self._is_outdated = self._cluster, False
        subscribers = self._active()
        queries = {name: f"{it.path}?{urlencode(it.parameters())}" for name, it in subscribers.items()}
        cursors = {name: it.cursor for name, it in subscribers.items() if it.cursor}
        request = Request("POST", "/v1/live", body=encode({"queries": queries, "cursors": cursors}), timeout=_SILENCE_S)
        call = Call(cluster, retry_for=math.inf, is_stopped=self._is_over, on_retry=self._show_failure)
        opened = await call.open(request)
        if isinstance(opened, Failure):
            if self._has_user_of(call) and not self._is_over():
                raise opened.error()
            return
        self._unanswered, self._exchange = set(subscribers), opened
        try:
            failure = await self._follow(opened, subscribers) if self._has_user_of(call) else None
        finally:
            self._exchange = None
            await opened.close()
        if failure and not self._should_reopen():
            self._show_failure(failure)
            cluster.leave(call.node)
            await cluster.io.pause(cluster.backoff(self._failures), self._is_over)
            self._failures += 1

    async def _follow(self, exchange: Exchange, subscribers: dict[str, Subscriber]) -> Failure | None:
        exchange.set_read_timeout(min(self._cluster.silence, _SILENCE_S))
        parser, began = Parser(), time.monotonic()
        for subscriber in subscribers.values():
            subscriber.is_following = True
        try:
            while not self._should_reopen():
                if (chunk := await exchange.read()) is None:
                    return Failure("the node ended the stream")
                for frame in parser.feed(chunk):
                    if failure := self._deliver(frame, subscribers, exchange.response):
                        return failure
                if time.monotonic() - began > _BEHIND_S:
                    self._unanswered, self._failures = set(), 0
        except (httpx.RequestError, ValueError, LookupError, TypeError) as error:
            return Failure(f"the stream was interrupted: {error!r}", cause=error)
        return None

    def _deliver(self, frame: Frame, subscribers: dict[str, Subscriber], response: httpx.Response) -> Failure | None:
        """Handles a frame. Returns a failure if failover is needed."""
        if frame.type not in ("result", "status", "error"):
            return None
        data, timeline = decode_object(frame.data or b""), timeline_of(response)
        subscriber = subscribers[data["name"]]
        self._unanswered.discard(data["name"])
        # Ignore cursors from a standby cluster: they are invalid on the cluster that it replicates.
        if not is_of_standby(response):
            subscriber.cursor = data.get("cursor") or subscriber.cursor
        if frame.type == "result":
            subscriber.show_result(Reply(data["result"], timeline))
        elif frame.type == "status":
            subscriber.show_lag(data["lag"], data["following"])
        else:
            failure = failure_of(data["problem"]["status"], data["problem"], timeline)
            if failure.is_not_serving:
                return failure
            self._refuse(subscriber, failure)
        return None

    def _refuse(self, subscriber: Subscriber, failure: Failure) -> None:
        if failure.code in ("position-unknown", "invalid-query") and (subscriber.after or subscriber.cursor):
            # A switch to a standby invalidates the cursor, so retry with the cursor's positions as
            # `after`. If the node refuses those too, retry without positions. That hides no lost write:
            # the client keeps its own copy of the positions, so its next read still reports the loss.
            kept = _positions.parse(subscriber.after, *subscriber.cursor.split("/")) if subscriber.cursor else {}
            subscriber.after, subscriber.cursor, self._is_outdated = _positions.render(kept), None, True
        elif failure.is_retryable or (failure.is_of_token and callable(self._cluster.identity.source)):
            subscriber.show_failure(failure)
        else:
            subscriber.end(failure.error())


class Feeds:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self._feeds: set[Feed] = set()

    def join(self, subscriber: Subscriber, token: str | None) -> Feed:
        """Adds the subscriber to a feed, starting one if needed.

        Subscribers share a feed only if their tokens are identical, because the application's token callback may
        return a different token in each thread or task.
        """
        for feed in self._feeds.copy():
            if feed.token == token and feed.serves(token) and feed.add(subscriber):
                return feed
        feed = Feed(self.cluster, token)
        feed.add(subscriber)
        self._feeds.add(feed)
        self.cluster.io.spawn(self._run(feed))
        return feed

    async def _run(self, feed: Feed) -> None:
        try:
            await feed.run()
        finally:
            self._feeds.discard(feed)
