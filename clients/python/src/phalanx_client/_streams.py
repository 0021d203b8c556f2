"""Server-sent event streams, which can resume at any node after a disconnection.

Invariant: a stream reconnects only once all received messages are consumed, and resumes from the last one's id.
"""

import math
import os
import re
import time
from collections import deque
from collections.abc import Sequence
from typing import Self

import httpx

from ._errors import Problem, StreamError
from ._http import Call, Cluster, Failure, Request, log, timeline_of
from ._identity import is_same_user
from ._io import Exchange, inherited
from ._json import decode_object
from ._sse import Frame, Parser
from ._values import Message, with_timeline

# A connection that lasted this long resets the backoff, even if it had nothing to deliver.
_HEALTHY_AFTER_S = 5
_KINDS = ("message", "state", "change", "reset", "error")


class AsyncStream:
    """An endless iterator of messages, for one reader. Entering it as a context manager connects at once.

    Outages are logged and retried indefinitely. A 401 is retried likewise if `token` is a function. After an
    exception, iterating again resumes at `cursor`.
    """

    def __init__(
        self,
        cluster: Cluster,
        path: str,
        query: Sequence[tuple[str, str]],
        cursor: str | None,
        *,
        is_watch: bool = False,
        is_of_view: bool = False,
    ) -> None:
        if cursor is not None and not re.fullmatch(r"[!-~]+", cursor):
            raise ValueError(f"{cursor!r} is not a stream's cursor")
        self._cluster = cluster
        self._path = path
        self._query = [*query, ("checkpoints", "true")]
        self._cursor = cursor
        self._is_watch = is_watch
        self._is_of_view = is_of_view
        self._token: str | None = None
        self._generation = 0
        self._changes_seen = 0
        self._frames: deque[Frame] = deque()
        self._parser: Parser | None = None
        self._exchange: Exchange | None = None
        self._node = 0
        self._timeline = 0
        self._connected_at = 0.0
        self._reconnect_at = 0.0
        self._failures = 0
        self._is_reading = False
        self._is_closed = False

    @property
    def cursor(self) -> str | None:
        """Where to resume after the last message returned. It also advances over events that a filter omits."""
        return self._cursor

    def __aiter__(self) -> AsyncStream:
        return self

    async def __anext__(self) -> Message:
        while await self._fill(needs_frame=True):
            if message := self._consume():
                self._failures = 0
                return message
        raise StopAsyncIteration

    async def __aenter__(self) -> Self:
        # Without a cursor, wait for the first id, so that `after="now"` refers to this moment.
        await self._fill(needs_frame=self._cursor is None)
        while self._frames and _is_checkpoint(self._frames[0]):
            self._consume()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Ends the iteration, even if it is waiting in another thread or task."""
        self._is_closed = True
        if not self._is_reading:
            await self._disconnect()
        elif exchange := self._exchange:
            exchange.interrupt()

    def _consume(self) -> Message | None:
        frame = self._frames.popleft()
        if _is_checkpoint(frame):
            self._cursor = frame.id or self._cursor
            return None
        try:
            data = decode_object(frame.data or b"")
        except ValueError as error:
            self._abandon()
            raise StreamError(f"{self._path} sent a message that is not a JSON object") from error
        if frame.type == "error":
            self._abandon()
            problem = Problem(str(data.get("code")), str(data.get("detail", "")), data)
            raise StreamError(f"{problem.code}: {problem.detail}", problem)
        self._cursor = frame.id or self._cursor
        return Message(frame.type, self._cursor or "", with_timeline(data, self._timeline))

    def _abandon(self) -> None:
        """Makes the next read reconnect, so that nothing after a failed message is delivered."""
        self._frames.clear()
        self._parser = None
        self._back_off()

    async def _fill(self, *, needs_frame: bool) -> bool:
        """Connects if necessary. With `needs_frame`, reads until a frame is buffered. Returns `False` once closed."""
        if self._is_reading:
            raise RuntimeError("another thread or task is reading this stream")
        self._is_reading = True
        try:
            with self._cluster.identity.on_set(self._reconnect):
                await self._follow_user()
                while not self._is_closed and not self._frames and (needs_frame or not self._exchange):
                    if self._exchange and self._exchange.pid == os.getpid() and self._parser:
                        await self._read(self._exchange, self._parser)
                    else:
                        await self._disconnect()
                        await self._connect()
                    await self._follow_user()
        except BaseException:
            # An interrupted read has ended httpx's iterator, and may have lost bytes.
            await self._disconnect()
            raise
        finally:
            self._is_reading = False
        if self._is_closed:
            await self._disconnect()
        return not self._is_closed

    def _reconnect(self) -> None:
        self._parser = None
        if exchange := self._exchange:
            exchange.interrupt()

    async def _follow_user(self) -> None:
        """If the token was replaced or is now another user's, drops the buffered frames and disconnects."""
        if self._token is not None and not await self._is_current(self._token):
            self._forget_user()
            await self._disconnect()

    async def _is_current(self, token: str) -> bool:
        identity = self._cluster.identity
        if (changes := identity.changes) != self._changes_seen:
            # A token function's result may vary by thread or task, so check this caller's token.
            current = await identity.current(self._cluster.io)
            if current is None or not is_same_user(current, token):
                return False
            self._changes_seen = changes
        return self._generation == identity.generation

    def _forget_user(self) -> None:
        self._token = None
        self._frames.clear()
        if self._is_of_view:
            # The new user sees different rows, so drop the cursor to get a `reset`.
            self._cursor = None

    async def _read(self, exchange: Exchange, parser: Parser) -> None:
        try:
            chunk, reason = await exchange.read(), "the node closed the stream"
        except httpx.RequestError as error:
            chunk, reason = None, repr(error)
        if chunk is not None:
            self._frames.extend(parser.feed(chunk))
            return
        await self._disconnect()
        if self._parser and not self._is_closed:
            log.info("reconnecting the stream %s: %s", self._path, reason)
            # Fail over: a node that is cut off from the cluster ends its streams, but might still accept
            # a new connection.
            self._cluster.leave(self._node)
            self._back_off()

    def _back_off(self) -> None:
        now = time.monotonic()
        if now - self._connected_at > _HEALTHY_AFTER_S:
            self._failures = 0
        self._reconnect_at = now + self._cluster.backoff(self._failures)
        self._failures += 1

    async def _connect(self) -> None:
        cluster = self._cluster
        await cluster.io.pause(self._reconnect_at - time.monotonic(), lambda: self._is_closed)
        if self._is_closed:
            return
        self._generation, self._changes_seen = cluster.identity.generation, cluster.identity.changes
        call = Call(cluster, retry_for=math.inf, is_stopped=lambda: self._is_closed)
        opened = await call.open(self._request())
        if isinstance(opened, Failure):
            if not self._is_closed:
                raise opened.error()
            return
        if self._is_of_view and self._token is not None and not is_same_user(call.token or "", self._token):
            self._forget_user()
            await opened.close()
            return
        self._token = call.token
        opened.set_read_timeout(cluster.silence)
        self._exchange, self._parser, self._node = opened, Parser(), call.node
        self._timeline, self._connected_at = timeline_of(opened.response), time.monotonic()

    def _request(self) -> Request:
        headers, query = {"Accept": "text/event-stream"}, self._query
        if self._cursor is not None:
            headers["Last-Event-ID"] = self._cursor
            query = [(name, value) for name, value in query if name != "after"]
            # A watch id that lacks a checksum is only a sequence number. A restore may reuse that number,
            # so send the timeline too.
            if self._is_watch and self._cursor.isdigit():
                headers["Phalanx-Timeline"] = str(self._timeline)
        return Request("GET", self._path, query, headers)

    async def _disconnect(self) -> None:
        exchange, self._exchange = self._exchange, None
        if exchange and exchange.pid == os.getpid():
            await exchange.close()
        elif exchange:
            inherited.append(exchange)


def _is_checkpoint(frame: Frame) -> bool:
    """Whether a frame only moves the cursor, because it has no data or an unknown type."""
    return frame.type not in _KINDS or frame.data is None
