"""Attempts, retries and failover: the path that every request takes."""

import logging
import math
import os
import random
import re
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from copy import copy
from dataclasses import dataclass, field, replace
from email.utils import parsedate_to_datetime
from typing import Any
from urllib.parse import quote

import httpx

from ._errors import NotAppliedError, PositionUnknownError, Problem
from ._identity import Identity, token_of
from ._io import Exchange, Io
from ._json import decode_array, decode_object
from ._leaders import Leaders
from ._ordering import AggregateName, Ordering
from ._values import with_timeline

log = logging.getLogger("phalanx_client")

FIRST_BACKOFF_S = 0.05
_MAX_KEYS_IN_DOUBT = 10_000
# If the caller cancels an attempt that has run this much longer than its `wait`, fail over to the next node. The value
# is just under a second, so that callers with a one-second deadline also fail over.
_OVERDUE_S = 0.9
# The pause after every URL has answered `standby` or `sealed`. It stays constant, because a longer pause would add to
# the downtime when switching to a standby.
_SWITCH_PAUSE_S = 0.25
_GATEWAY_STATUSES = (502, 503, 504)
_NOT_SENT = (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout, httpx.ProxyError)
# The node marks these errors as retryable, but the client treats them as the answer and does not retry.
_FINAL_CODES = ("row-not-found",)


def segment(name: str) -> str:
    """Percent-encodes a URL path segment, including `.` and `..`, which httpx would resolve to another route."""
    if not name:
        raise ValueError("a name, id or key must not be empty")
    return name.replace(".", "%2E") if name in (".", "..") else quote(name, safe="")


def duration(seconds: float) -> str:
    if not 0 <= seconds < math.inf:
        raise ValueError(f"a duration must be finite and non-negative, but got {seconds}")
    return f"{round(seconds * 1000)}ms"


def _is_base_url(text: str) -> bool:
    try:
        url = httpx.URL(text)
    except httpx.InvalidURL:
        return False
    return url.scheme in ("http", "https") and bool(url.host) and not (url.userinfo or url.query or url.fragment)


@dataclass
class _Choice:
    node: int = 0


@dataclass
class Cluster:
    """Connection state and the options of `connect`. Sessions share all but `identity`."""

    io: Io
    urls: Sequence[str]
    identity: Identity
    retry_for: float
    timeout: float
    max_backoff: float
    silence: float
    view_wait: float
    is_ordered: bool
    follows_leaders: bool
    leaders: Leaders = field(init=False, repr=False)
    current: _Choice = field(default_factory=_Choice)
    orderings: dict[int, Ordering] = field(default_factory=dict)
    keys_in_doubt: OrderedDict[str, None] = field(default_factory=OrderedDict, repr=False)

    def __post_init__(self) -> None:
        self.urls = [url.rstrip("/") for url in ([self.urls] if isinstance(self.urls, str) else self.urls)]
        if not self.urls:
            raise ValueError("urls must name at least one node")
        for index, url in enumerate(self.urls):
            # The error omits the URL, which may hold a password.
            if not _is_base_url(url):
                raise ValueError(f"urls[{index}] does not have the form http(s)://host[:port][/path]")
        if not self.retry_for >= 0:
            raise ValueError("retry_for must not be negative")
        for name in ("timeout", "max_backoff", "silence", "view_wait"):
            if not 0 < getattr(self, name) < math.inf:
                raise ValueError(f"{name} must be a positive number of seconds")
        self.leaders = Leaders(self.io, self.urls, self.follows_leaders)

    def with_identity(self, identity: Identity) -> Cluster:
        cluster = copy(self)
        cluster.identity = identity
        return cluster

    def turn(self, aggregates: Iterable[AggregateName]) -> AbstractAsyncContextManager[None]:
        """With `ordered`, waits for earlier writes to these aggregates, and blocks later ones until it exits."""
        if not self.is_ordered:
            return nullcontext()
        # Each process has its own queues, because a forked child would wait forever for its parent's writes.
        return self.orderings.setdefault(os.getpid(), Ordering()).turn(self.io, aggregates)

    def leave(self, node: int) -> None:
        """Fails over to the next node, unless a concurrent call already has."""
        self.leaders.avoid(node)
        if self.current.node == node:
            self.current.node = (node + 1) % len(self.urls)
            self.leaders.forget_leaders()

    def doubt(self, key: str) -> None:
        """Records that an attempt with this idempotency key has an unknown outcome.

        A later success with the same key does not clear the record. That request may target another aggregate, and
        so proves nothing about this attempt.
        """
        self.keys_in_doubt[key] = None
        if len(self.keys_in_doubt) > _MAX_KEYS_IN_DOUBT:
            self.keys_in_doubt.popitem(last=False)

    def backoff(self, failures: int) -> float:
        return min(self.max_backoff, FIRST_BACKOFF_S * (1 << min(failures, 30))) * random.uniform(0.5, 1)


@dataclass(frozen=True)
class Request:
    """One request. The node may hold it for `wait` seconds; `timeout` caps the client's timeout."""

    method: str
    path: str
    query: Sequence[tuple[str, str]] = ()
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes | None = None
    wait: float = 0
    timeout: float = math.inf
    # The key for routing to a shard's leader (see `shard_key_of`), or `None` if any node can answer.
    shard_key: str | None = None
    # The timelines of the `if_match` values, sent as one header line each. The node must accept all of them.
    timelines: Sequence[int] = ()
    # Whether the caller chose the idempotency key, so that another process may have stored the write.
    has_callers_key: bool = False
    # Whether the answer is a JSON array, which the reply's body then has under `items`.
    expects_array: bool = False

    @property
    def route(self) -> str:
        """Names the request in an error, because a proxy may refuse only some routes."""
        return f"{self.method} {self.path}"


@dataclass(frozen=True)
class Reply:
    """A successful answer. `sent_at` is the monotonic time at which its attempt began."""

    body: dict[str, Any]
    timeline: int
    replayed: bool = False
    sent_at: float = 0
    link: str = ""


@dataclass(frozen=True)
class Failure:
    """How one attempt failed. `is_unknown` means that it may have been applied all the same."""

    message: str
    problem: Problem | None = None
    status: int | None = None
    is_retryable: bool = False
    is_unknown: bool = False
    is_of_token: bool = False
    retry_after: float = 0
    timeline: int = 0
    cause: BaseException | None = None

    @property
    def code(self) -> str | None:
        return self.problem.code if self.problem else None

    @property
    def is_not_serving(self) -> bool:
        """Whether the node's cluster refuses requests, as a standby or because it was sealed for a switch to one."""
        return self.code in ("standby", "sealed")

    @property
    def is_transient(self) -> bool:
        """Whether sending the write again may give an outcome. A skipped command shares the fate of the one before."""
        return self.status is None or (self.is_retryable and self.code != "skipped")

    def error(self, keys: Sequence[str] = ()) -> NotAppliedError:
        kind = PositionUnknownError if self.code == "position-unknown" else NotAppliedError
        error = kind(self.message, self.problem, keys)
        error.__cause__ = self.cause
        return error


def failure_of(status: int, body: dict[str, Any], timeline: int) -> Failure:
    """Classifies an error response. If the body is not a Phalanx problem, the response came from a proxy."""
    code, outcome = body.get("code"), body.get("outcome")
    if not (isinstance(code, str) and isinstance(outcome, str)):
        return Failure(
            f"received HTTP status {status}, but not from a Phalanx node",
            status=status,
            is_retryable=status in (408, 429, *_GATEWAY_STATUSES),
            is_unknown=status >= 500,
            is_of_token=status == 401,
        )
    problem = Problem(code, str(body.get("detail", "")), with_timeline(body, timeline))
    return Failure(
        f"{status} {code}: {problem.detail}",
        problem,
        status,
        is_retryable=body.get("retryable") is True and code not in _FINAL_CODES,
        # `idempotency-key-in-flight` means that another attempt of this command is running, and may
        # still succeed.
        is_unknown=outcome != "not_applied" or code == "idempotency-key-in-flight",
        is_of_token=status == 401,
        timeline=timeline,
    )


def timeline_of(response: httpx.Response) -> int:
    return int(response.headers.get("phalanx-timeline", "0"))


def is_of_standby(response: httpx.Response) -> bool:
    return "phalanx-standby" in response.headers


def retry_after(value: str) -> float:
    """The seconds that a `Retry-After` header asks for; 0 if it is malformed."""
    if re.fullmatch(r"[0-9]+", value):
        return float(value)
    try:
        return max(0, parsedate_to_datetime(value).timestamp() - time.time())
    except ValueError:
        return 0


class Call:
    """One request and its retries.

    No attempt starts after `retry_for` seconds. A running attempt may finish, because aborting it would make its
    outcome unknown. Streams and workers pass an infinite `retry_for`. Their calls pick up a later `set_token`, and
    keep retrying while a refused token can be renewed. Other calls ignore a later `set_token`, so that one user's
    command is never sent with the next user's token.
    """

    def __init__(
        self,
        cluster: Cluster,
        *,
        retry_for: float | None = None,
        is_stopped: Callable[[], bool] = lambda: False,
        on_retry: Callable[[Failure], None] = lambda _: None,
    ) -> None:
        self.in_doubt = False
        self.node = cluster.current.node
        self.token: str | None = None
        self._token_source = cluster.identity.source
        self._on_retry = on_retry
        self._cluster = cluster
        self._is_endless = retry_for == math.inf
        self._is_stopped = is_stopped
        self._deadline = time.monotonic() + (cluster.retry_for if retry_for is None else retry_for)
        self._failures = 0
        self._not_serving_answers = 0
        self._was_unauthorized = False
        self._sent_at = 0.0

    async def fetch[T](self, request: Request, parse: Callable[[Reply], T]) -> T | Failure:
        """Retries a request until `parse` accepts the reply. Returns the last failure if it gives up."""
        while True:
            result = await self.attempt(request, parse)
            if not isinstance(result, Failure) or not await self.should_retry(request, result):
                return result

    async def open(self, request: Request, media_type: str = "text/event-stream") -> Exchange | Failure:
        """Like `fetch`, but returns the open response of a stream. The caller reads its body."""

        async def keep(exchange: Exchange) -> Exchange:
            if not exchange.response.headers.get("content-type", "").startswith(media_type):
                raise ValueError(f"expected {media_type}")
            timeline_of(exchange.response)
            return exchange

        # A stream never moves to another node while it is open. So if a standby answers, try the
        # other URLs first.
        other_urls = len(self._cluster.urls) - 1 if self._is_endless else 0
        while True:
            result = await self._attempt(request, keep)
            if other_urls and not isinstance(result, Failure) and is_of_standby(result.response):
                other_urls -= 1
                await result.close()
            elif not isinstance(result, Failure) or not await self.should_retry(request, result):
                return result

    async def attempt[T](self, request: Request, parse: Callable[[Reply], T]) -> T | Failure:
        async def read(exchange: Exchange) -> T:
            data = await self._read_body(request, exchange)
            body = {"items": decode_array(data)} if request.expects_array else decode_object(data)
            self._cluster.leaders.learn(request.shard_key, self.node, exchange.response)
            replayed = exchange.response.headers.get("idempotent-replay") == "true"
            link = exchange.response.headers.get("link", "")
            return parse(Reply(body, timeline_of(exchange.response), replayed, self._sent_at, link))

        return await self._attempt(request, read)

    async def should_retry(self, request: Request, failure: Failure) -> bool:
        """Decides whether to retry, and sleeps for the backoff."""
        cluster = self._cluster
        is_replaced = self._is_endless and self._token_source != cluster.identity.source
        can_renew = failure.is_of_token and (callable(self._token_source) or is_replaced)
        is_first_401 = failure.status == 401 and not self._was_unauthorized
        self._was_unauthorized = failure.status == 401
        if can_renew and is_first_401:
            return not self._is_stopped()
        pause = self._next_pause(failure)
        is_proxy_error = failure.problem is None and failure.is_unknown
        is_retryable = failure.is_retryable or (self._is_endless and (can_renew or is_proxy_error))
        if not is_retryable or self._is_stopped() or time.monotonic() + pause > self._deadline:
            return False
        self._on_retry(failure)
        level = logging.WARNING if self._is_endless and pause else logging.INFO
        log.log(level, "retrying %s in %.2f s: %s", request.route, pause, failure.message)
        await cluster.io.pause(pause, lambda: self._is_stopped() or cluster.io.is_closed)
        return not self._is_stopped()

    def _next_pause(self, failure: Failure) -> float:
        cluster = self._cluster
        if not failure.is_not_serving:
            self._failures += 1
            return max(failure.retry_after, cluster.backoff(self._failures - 1))
        # Reset the backoff. During a switch to a standby the old cluster may be down, and failures
        # to reach it would otherwise make the pauses longer and longer.
        self._failures = 0
        self._not_serving_answers += 1
        if self._not_serving_answers % len(cluster.urls):
            return 0
        return min(_SWITCH_PAUSE_S, cluster.max_backoff) * random.uniform(0.5, 1)

    async def _attempt[T](self, request: Request, accept: Callable[[Exchange], Awaitable[T]]) -> T | Failure:
        if self._cluster.io.is_closed:
            raise RuntimeError("the client is closed")
        try:
            headers = await self._headers(request)
        except Exception as error:  # noqa: BLE001 - the application's token function may raise anything
            return Failure(f"failed to get a token: {error!r}", is_of_token=True, cause=error)
        self.node = self._cluster.leaders.node_for(request.shard_key, self._cluster.current.node)
        self._sent_at = time.monotonic()
        # Set before sending, so that any interruption reports an unknown outcome.
        was_in_doubt, self.in_doubt = self.in_doubt, True
        try:
            result = await self._exchange(request, headers, accept)
        except httpx.RequestError as error:
            is_sent = not isinstance(error, _NOT_SENT)
            message = f"no answer to {request.route}: {error!r}"
            result = Failure(message, is_retryable=True, is_unknown=is_sent, cause=error)
        except BaseException:
            if time.monotonic() >= self._sent_at + request.wait + _OVERDUE_S:
                self._cluster.leave(self.node)
            raise
        if isinstance(result, Failure):
            self.in_doubt = was_in_doubt or result.is_unknown
            if result.status is None or result.status in _GATEWAY_STATUSES:
                self._cluster.leave(self.node)
            elif result.status == 429 or result.problem is None:
                self._cluster.leaders.avoid(self.node)
        return result

    async def _headers(self, request: Request) -> dict[str, str]:
        cluster, headers = self._cluster, dict(request.headers)
        if request.body is not None:
            headers["Content-Type"] = "application/json"
        if self._was_unauthorized and cluster.identity.on_unauthorized:
            await cluster.io.resolve(cluster.identity.on_unauthorized())
        if self._is_endless:
            self._token_source = cluster.identity.source
        self.token = await token_of(cluster.io, self._token_source)
        if not self._is_endless:
            cluster.identity.note_use(self.token)
        if self.token:
            headers["Authorization"] = f"Bearer {self.token}"
        return headers

    async def _exchange[T](
        self, request: Request, headers: dict[str, str], accept: Callable[[Exchange], Awaitable[T]]
    ) -> T | Failure:
        cluster = self._cluster
        timeout = min(cluster.timeout, request.timeout)
        exchange = await cluster.io.send(
            request.method,
            cluster.urls[self.node] + request.path,
            is_stream=self._is_endless,
            params=list(request.query),
            headers=[*headers.items(), *(("Phalanx-Timeline", str(it)) for it in request.timelines)],
            content=request.body,
            timeout=httpx.Timeout(timeout, read=timeout + request.wait),
        )
        if is_of_standby(exchange.response):
            cluster.leave(self.node)
        result: T | Failure | None = None
        try:
            result = await (accept(exchange) if exchange.response.is_success else self._refusal(request, exchange))
        except (ValueError, LookupError, TypeError, AttributeError) as error:
            message = f"unreadable answer to {request.route}: {error!r}"
            result = Failure(message, is_retryable=True, is_unknown=True, cause=error)
        finally:
            if result is not exchange:
                await exchange.close()
        return result

    async def _refusal(self, request: Request, exchange: Exchange) -> Failure:
        response, data = exchange.response, await self._read_body(request, exchange)
        try:
            body = decode_object(data)
        except ValueError:
            body = {}
        failure = failure_of(response.status_code, body, timeline_of(response))
        message = failure.message if failure.problem else f"{request.route} {failure.message}"
        return replace(failure, message=message, retry_after=retry_after(response.headers.get("retry-after", "")))

    async def _read_body(self, request: Request, exchange: Exchange) -> bytes:
        chunks = []
        while (chunk := await exchange.read()) is not None:
            chunks.append(chunk)
            # httpx's timeout applies to each read, so a slowly arriving body needs this overall deadline.
            if len(chunks) > 1 and time.monotonic() > self._sent_at + self._cluster.timeout + request.wait:
                raise httpx.ReadTimeout("the answer took too long")
        return b"".join(chunks)
