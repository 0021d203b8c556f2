"""Cancels a request without leaking its slot in httpx's pool.

The pool leaks a connection if a request is cancelled before using it or while releasing it. So sending and releasing
run in separate tasks, which are cancelled only during a network operation, where httpcore cleans up.
"""

import asyncio
from collections.abc import AsyncIterator, Coroutine
from contextlib import suppress
from typing import Any

import httpx

_NETWORK_OPERATIONS = ("connect_", "start_tls", "send_request_", "receive_response_")

_tasks: set[asyncio.Task[None]] = set()


def spawn(coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    """Starts a task and keeps a strong reference, which the event loop does not."""
    task = asyncio.create_task(coroutine)
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)
    return task


class _ShieldedBody(httpx.AsyncByteStream):
    def __init__(self, inner: httpx.AsyncByteStream) -> None:
        self._inner = inner

    def __aiter__(self) -> AsyncIterator[bytes]:
        return aiter(self._inner)

    async def aclose(self) -> None:
        await asyncio.shield(spawn(self._inner.aclose()))


async def send_cancellable(client: httpx.AsyncClient, request: httpx.Request) -> httpx.Response:
    is_cancelled = is_on_network = False

    async def trace(event: str, _: object) -> None:
        nonlocal is_on_network
        is_on_network = event.endswith(".started") and event.partition(".")[2].startswith(_NETWORK_OPERATIONS)
        if is_on_network and is_cancelled:
            raise asyncio.CancelledError

    request.extensions["trace"] = trace
    sending = asyncio.create_task(client.send(request, stream=True, follow_redirects=False))
    try:
        # Unlike awaiting the task, this does not cancel it when the caller is cancelled.
        await asyncio.wait([sending])
    except asyncio.CancelledError:
        is_cancelled = True
        if is_on_network:
            sending.cancel()
        spawn(_discard(sending))
        raise
    response = sending.result()
    if isinstance(response.stream, httpx.AsyncByteStream):
        response.stream = _ShieldedBody(response.stream)
    return response


async def _discard(sending: asyncio.Task[httpx.Response]) -> None:
    with suppress(Exception):
        await (await sending).aclose()
