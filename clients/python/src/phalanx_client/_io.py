"""All I/O of the library, with one implementation for threads and one for asyncio.

The client's logic is written as coroutines that do their I/O through `Io`. With `BlockingIo` they never suspend, so
`run_blocking` runs them to completion without an event loop.
"""

import asyncio
import contextvars
import inspect
import os
import socket
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import httpx

from ._cancellation import send_cancellable, spawn

# Keep all 100 connections alive. By default httpx keeps 20, and closes the others after each request.
_LIMITS = httpx.Limits(max_connections=100, max_keepalive_connections=100)
# Streams and long polls occupy a connection for a long time, so they have their own pool.
_STREAM_LIMITS = httpx.Limits(max_connections=None, max_keepalive_connections=100)
_STOP_POLL_S = 0.1

inherited: list[object] = []
"""Keeps a parent's connections alive in a forked child. Closing or finalising them would disturb the parent's loop."""


def run_blocking[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that does all of its I/O through `BlockingIo`."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    coroutine.close()
    raise RuntimeError("a blocking call tried to suspend")


@dataclass
class Exchange:
    """A response whose head has arrived. `read` returns the next bytes of its body, and `None` at the end."""

    response: httpx.Response
    read: Callable[[], Awaitable[bytes | None]]
    close: Callable[[], Awaitable[None]]
    pid: int = field(default_factory=os.getpid)

    def set_read_timeout(self, seconds: float) -> None:
        """Takes effect only before the first `read`, which is when httpcore looks the timeout up."""
        self.response.request.extensions["timeout"]["read"] = seconds

    def interrupt(self) -> None:
        """Ends a `read` that waits in another thread or task. Does nothing on HTTP/2, where requests share a socket."""
        network = self.response.extensions.get("network_stream")
        if network and self.response.http_version != "HTTP/2" and self.pid == os.getpid():
            with suppress(OSError):
                network.get_extra_info("socket").shutdown(socket.SHUT_RDWR)


class Signal(ABC):
    """`set` wakes one waiter, from any thread. If nobody is waiting, the next `wait` returns at once."""

    @abstractmethod
    def set(self) -> None: ...

    @abstractmethod
    async def wait(self, seconds: float | None = None) -> None: ...


class _ThreadSignal(Signal):
    def __init__(self) -> None:
        self._event = threading.Event()

    def set(self) -> None:
        self._event.set()

    async def wait(self, seconds: float | None = None) -> None:
        self._event.wait(seconds)
        self._event.clear()


class _TaskSignal(Signal):
    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._event = asyncio.Event()

    def set(self) -> None:
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._event.set)

    async def wait(self, seconds: float | None = None) -> None:
        timer = None if seconds is None else self._loop.call_later(seconds, self._event.set)
        try:
            await self._event.wait()
        finally:
            if timer:
                timer.cancel()
        self._event.clear()


class Io(ABC):
    """Sends requests, sleeps and runs callbacks. A forked process never uses its parent's connections."""

    is_closed = False

    @abstractmethod
    async def send(self, method: str, url: str, *, is_stream: bool, **options: Any) -> Exchange:
        """Sends one request, with the options of httpx's `build_request`. Follows no redirect."""

    @abstractmethod
    def owner(self) -> object:
        """The process or event loop to which connections, signals and spawned work belong."""

    @abstractmethod
    def signal(self) -> Signal: ...

    @abstractmethod
    async def sleep(self, seconds: float) -> None: ...

    @abstractmethod
    async def resolve[T](self, value: T | Awaitable[T]) -> T:
        """Returns a callback's result, awaiting it if needed."""

    async def call[T](self, function: Callable[[T], object], argument: T) -> None:
        """Runs a callback that may block, without stalling the coroutines started by `spawn`."""
        await self.resolve(function(argument))

    @abstractmethod
    def spawn(self, coroutine: Coroutine[Any, Any, None]) -> Callable[[], object]:
        """Runs a coroutine concurrently. Returns a cancel function, which has no effect with blocking I/O."""

    @abstractmethod
    async def close(self) -> None: ...

    async def pause(self, seconds: float, is_stopped: Callable[[], bool]) -> None:
        """Sleeps for `seconds`, or until `is_stopped()` is true.

        It polls, so that a signal handler or another thread can stop it without taking a lock.
        """
        end = time.monotonic() + seconds
        while not is_stopped() and (left := end - time.monotonic()) > 0:
            await self.sleep(min(left, _STOP_POLL_S))


class BlockingIo(Io):
    def __init__(self, factory: Callable[[], httpx.Client] | None) -> None:
        self._factory = factory
        # A forked child keeps references to its parent's clients, so that garbage collection never
        # closes their sockets.
        self._clients: dict[tuple[int, bool], httpx.Client] = {}
        self._client(is_stream=False)

    def _client(self, is_stream: bool) -> httpx.Client:
        key, limits = (os.getpid(), is_stream), _STREAM_LIMITS if is_stream else _LIMITS
        if key not in self._clients:
            self._clients.setdefault(key, self._factory() if self._factory else httpx.Client(limits=limits))
        return self._clients[key]

    def owner(self) -> object:
        return os.getpid()

    def signal(self) -> Signal:
        return _ThreadSignal()

    async def send(self, method: str, url: str, *, is_stream: bool, **options: Any) -> Exchange:
        client = self._client(is_stream)
        response = client.send(client.build_request(method, url, **options), stream=True, follow_redirects=False)
        chunks = response.iter_bytes()

        async def read() -> bytes | None:
            return next(chunks, None)

        async def close() -> None:
            response.close()

        return Exchange(response, read, close)

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 - there is no event loop

    async def resolve[T](self, value: T | Awaitable[T]) -> T:
        if inspect.isawaitable(value):
            if inspect.iscoroutine(value):
                value.close()
            raise TypeError("an async callback requires a client created with connect_async()")
        return value

    def spawn(self, coroutine: Coroutine[Any, Any, None]) -> Callable[[], object]:
        run = contextvars.copy_context().run
        threading.Thread(target=lambda: run(run_blocking, coroutine), name="phalanx-client", daemon=True).start()
        return lambda: None

    async def close(self) -> None:
        self.is_closed = True
        for is_stream in (False, True):
            if client := self._clients.get((os.getpid(), is_stream)):
                client.close()


class AsyncIo(Io):
    def __init__(self, factory: Callable[[], httpx.AsyncClient] | None) -> None:
        self._factory = factory
        self._clients: dict[tuple[int, asyncio.AbstractEventLoop, bool], httpx.AsyncClient] = {}

    def _client(self, is_stream: bool) -> httpx.AsyncClient:
        """Returns the running event loop's HTTP client. Loops cannot share one, and each `asyncio.run` makes a loop."""
        owner = (os.getpid(), asyncio.get_running_loop(), is_stream)
        if owner not in self._clients:
            for pid, loop, kind in list(self._clients):
                if loop.is_closed():
                    self._clients.pop((pid, loop, kind), None)
            limits = _STREAM_LIMITS if is_stream else _LIMITS
            self._clients[owner] = self._factory() if self._factory else httpx.AsyncClient(limits=limits)
        return self._clients[owner]

    def owner(self) -> object:
        return os.getpid(), asyncio.get_running_loop()

    def signal(self) -> Signal:
        return _TaskSignal()

    async def send(self, method: str, url: str, *, is_stream: bool, **options: Any) -> Exchange:
        client = self._client(is_stream)
        response = await send_cancellable(client, client.build_request(method, url, **options))
        chunks = response.aiter_bytes()
        return Exchange(response, lambda: anext(chunks, None), response.aclose)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def resolve[T](self, value: T | Awaitable[T]) -> T:
        return await value if isinstance(value, Awaitable) else value

    async def call[T](self, function: Callable[[T], object], argument: T) -> None:
        # A plain function may still return an awaitable, as a lambda around a coroutine function does.
        is_async = inspect.iscoroutinefunction(function)
        await self.resolve(function(argument) if is_async else await asyncio.to_thread(function, argument))

    def spawn(self, coroutine: Coroutine[Any, Any, None]) -> Callable[[], object]:
        return spawn(coroutine).cancel

    async def close(self) -> None:
        self.is_closed = True
        for is_stream in (False, True):
            if client := self._clients.pop((os.getpid(), asyncio.get_running_loop(), is_stream), None):
                await client.aclose()
