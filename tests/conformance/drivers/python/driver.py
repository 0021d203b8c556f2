"""The conformance driver of the Python library: `driver.py sync` or `driver.py async`.

Both modes share the operations below, which run in an event loop. In `sync`, each call of the library blocks a
thread of its own. There, `cancel` raises `KeyboardInterrupt` in that thread.
"""

import asyncio
import contextlib
import ctypes
import io
import json
import logging
import os
import socket
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import asdict, dataclass, field
from datetime import datetime
from typing import Any

import httpx
import phalanx_client as phalanx

Json = dict[str, Any]

IS_SYNC = {"sync": True, "async": False}[sys.argv[1]]
OPTIONS = ("retry_for", "timeout", "max_backoff", "silence", "view_wait")
END = object()
UNFIT = {"collection": {1}, "object": object(), "time": datetime.fromisoformat("2030-01-01"), "nan": float("nan")}

threads: dict[asyncio.Task[Any] | None, threading.Thread] = {}


async def call(function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    """Awaits a library method or, in sync mode, runs it in a thread."""
    if not IS_SYNC:
        return await function(*args, **kwargs)
    future: Future[Any] = Future()

    def job() -> None:
        try:
            future.set_result(function(*args, **kwargs))
        except KeyboardInterrupt as error:
            # asyncio would end its loop for a KeyboardInterrupt.
            future.set_exception(phalanx.unknown_outcome(error) or phalanx.NotAppliedError("cancelled"))
        except Exception as error:  # noqa: BLE001
            future.set_exception(error)

    task = asyncio.current_task()
    threads[task] = threading.Thread(target=job, daemon=True)
    threads[task].start()
    try:
        return await asyncio.wrap_future(future)
    finally:
        del threads[task]


def recording_client(sockets: list[socket.socket]) -> httpx.Client:
    """A default client that notes its sockets."""

    def trace(event: str, info: Json) -> None:
        if event == "connection.connect_tcp.complete":
            sockets.append(info["return_value"].get_extra_info("socket"))

    return httpx.Client(event_hooks={"request": [lambda request: request.extensions.update(trace=trace)]})


def interrupt(thread: threading.Thread, sockets: list[socket.socket]) -> None:
    """Raises KeyboardInterrupt in a thread, which signals cannot reach. Shuts down its sockets to wake it."""
    ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread.ident or 0), ctypes.py_object(KeyboardInterrupt))
    for each in sockets:
        with contextlib.suppress(OSError):
            each.shutdown(socket.SHUT_RDWR)


def from_wire(members: Json) -> Any:
    return int(members["$int"]) if list(members) == ["$int"] else members


def to_wire(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: to_wire(member) for name, member in value.items()}
    if isinstance(value, list):
        return [to_wire(item) for item in value]
    return {"$int": str(value)} if isinstance(value, int) and abs(value) >= 2**53 else value


def seconds(request: Json, *names: str) -> Json:
    return {name: request[f"{name}_ms"] / 1000 for name in names if f"{name}_ms" in request}


def present(request: Json, *names: str) -> Json:
    return {name: request[name] for name in names if name in request}


def command_of(item: Json) -> phalanx.Command:
    return phalanx.Command(
        item["type"], item["id"], item["command"], item.get("body"), **present(item, "key", "if_match")
    )


def result_of(result: object) -> Json:
    match result:
        case phalanx.Accepted():
            return {"outcome": "accepted", "sequence_number": result.sequence_number, "version": result.version}
        case phalanx.Committed():
            return {"outcome": "accepted"}
        case phalanx.Rejected(key=key, rejection=rejection, problem=problem, uncertain=uncertain):
            found = {"rejection": rejection.code, "problem": problem.body, "uncertain": uncertain, "key": key}
            return {"outcome": "rejected", **found}
        case phalanx.NotAppliedError():
            return {"outcome": "not_applied", "code": result.code or "other"}
        case phalanx.UnknownOutcomeError():
            return {"outcome": "unknown", "key": result.key}
    raise TypeError(f"unexpected result {result!r}")


async def write(function: Callable[..., Any], *args: Any, **kwargs: Any) -> Json:
    try:
        return result_of(await call(function, *args, **kwargs))
    except (phalanx.NotAppliedError, phalanx.UnknownOutcomeError) as error:
        return result_of(error)
    except asyncio.CancelledError as error:
        return result_of(phalanx.unknown_outcome(error) or phalanx.NotAppliedError("cancelled"))


@dataclass
class StreamHandle:
    client: str
    stream: Any
    show: Callable[[phalanx.Message], Json]
    reading: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def next(self) -> Json:
        async with self.reading:
            message = await call(next if IS_SYNC else anext, self.stream, END)
        return {"done": True} if message is END else self.show(message)

    async def close(self) -> None:
        await call(self.stream.close)


class LiveHandle:
    """Consumes a live query as a UI would. `next` returns the newest snapshot with the status `live`."""

    def __init__(self, client: str, query: Any) -> None:
        self.client = client
        self.snapshot: Json = {"status": "loading"}
        self._query = query
        self._changed = asyncio.Event()
        self._reading = asyncio.create_task(self._read())
        self._reading.add_done_callback(lambda _: self._changed.set())

    async def _read(self) -> None:
        while (snapshot := await call(next if IS_SYNC else anext, self._query, END)) is not END:
            result = asdict(snapshot.result) if snapshot.result else {}
            self.snapshot = result | {"status": snapshot.status, "lag": snapshot.lag}
            self._changed.set()

    async def next(self) -> Json:
        while not self._reading.done():
            await self._changed.wait()
            self._changed.clear()
            if self.snapshot["status"] == "live" and not self._reading.done():
                return self.snapshot
        await self._reading
        return {"done": True}

    async def close(self) -> None:
        await call(self._query.close)


class WorkerHandle:
    def __init__(self, db: Any, request: Json) -> None:
        self.client: str = request["client"]
        self.unfinished: list[tuple[str, asyncio.Future[str]]] = []
        self._calls: asyncio.Queue[Json | None] = asyncio.Queue()
        loop = asyncio.get_running_loop()

        def handle_blocking(event: Json) -> None:
            asyncio.run_coroutine_threadsafe(self._handle(event), loop).result()

        handler = handle_blocking if IS_SYNC else self._handle
        options = seconds(request, "lease") | present(request, "limit")
        self.worker = db.worker(request["subscription"], handler, **options)
        self._running = asyncio.create_task(call(self.worker.run))
        self._running.add_done_callback(self._ended)

    def _ended(self, running: asyncio.Task[None]) -> None:
        logging.getLogger(__name__).info("a worker has ended with %r", running.exception())
        self._calls.put_nowait(None)

    async def _handle(self, event: Json) -> None:
        action: asyncio.Future[str] = asyncio.Future()
        self.unfinished.append((event["id"], action))
        self._calls.put_nowait(event)
        match await action:
            case "throw":
                raise RuntimeError("the scenario makes the handler fail")
            case "refuse":
                raise phalanx.Refusal("the scenario refuses the event")

    async def next(self) -> Json:
        if event := await self._calls.get():
            return {"event": event}
        self._calls.put_nowait(None)
        await self._running
        return {"done": True}

    async def close(self) -> None:
        self.worker.stop()
        await asyncio.wait([self._running])


class Driver:
    """Each `op_` method is an operation of the protocol."""

    def __init__(self) -> None:
        self.clients: dict[str, Any] = {}
        self.tokens: dict[str, str | None] = {}
        self.handles: dict[str, StreamHandle | LiveHandle | WorkerHandle] = {}
        self.sockets: dict[str, list[socket.socket]] = {}
        self.tasks: dict[int, tuple[asyncio.Task[None], Json]] = {}

    def start(self, line: bytes) -> None:
        request = {name: it for name, it in json.loads(line, object_hook=from_wire).items() if it is not None}
        self.tasks[request["call"]] = asyncio.create_task(self.answer(request)), request

    async def answer(self, request: Json) -> None:
        try:
            answer = {"ok": await getattr(self, f"op_{request['op']}")(request) or {}}
        except Exception as error:  # noqa: BLE001
            answer = {"error": {"code": getattr(error, "code", None) or "other", "message": repr(error)}}
        del self.tasks[request["call"]]
        print(json.dumps(to_wire({"call": request["call"], **answer})), flush=True)

    def db(self, request: Json) -> Any:
        return self.clients[request["client"]]

    def aggregate(self, request: Json) -> Any:
        return self.db(request).aggregate(request["type"], request["id"])

    async def read_view(self, request: Json, method: str, first: str, **options: Any) -> Any:
        view = self.db(request).view(request["view"])
        return await call(getattr(view, method), request.get(first), **options, **seconds(request, "max_lag"))

    async def op_hello(self, _: Json) -> Json:
        return {"capabilities": ["cancel", "watch", "worker", "ordered", "pages", "live"]}

    async def op_connect(self, request: Json) -> None:
        name = request["client"]
        self.tokens[name] = request.get("token")
        connect = phalanx.connect if IS_SYNC else phalanx.connect_async
        options = seconds(request, *OPTIONS) | present(request, "positions", "ordered")
        if IS_SYNC:
            self.sockets[name] = []
            options["http_client"] = lambda: recording_client(self.sockets[name])
        self.clients[name] = connect(request["urls"], token=lambda: self.tokens[name], **options)

    async def op_disconnect(self, request: Json) -> None:
        for name, handle in list(self.handles.items()):
            if handle.client == request["client"]:
                del self.handles[name]
                if isinstance(handle, WorkerHandle):
                    handle.worker.stop()
                else:
                    await handle.close()
        await call(self.clients.pop(request["client"]).close)

    async def op_set_token(self, request: Json) -> None:
        self.tokens[request["client"]] = request.get("token")
        if request.get("announce"):
            self.db(request).set_token(request.get("token"))

    async def op_export(self, request: Json) -> Json:
        return {"positions": self.db(request).export_positions()}

    async def op_cancel(self, request: Json) -> None:
        task, target = self.tasks[request["target"]]
        if IS_SYNC:
            interrupt(threads[task], self.sockets[target["client"]])
        else:
            task.cancel()

    async def op_send(self, request: Json) -> Json:
        if "unfit" in request:
            request["body"]["reference"] = UNFIT[request["unfit"]]
        options = present(request, "body", "key", "resend", "if_match") | seconds(request, "wait")
        return await write(self.aggregate(request).send, request["command"], **options)

    async def op_batch(self, request: Json) -> Json:
        results = await call(self.db(request).batch, map(command_of, request["items"]))
        return {"results": [result_of(result) for result in results]}

    async def op_transaction(self, request: Json) -> Json:
        first = request.get("name") or [command_of(item) for item in request["items"]]
        return await write(self.db(request).transaction, first, **present(request, "body", "key"))

    async def op_state(self, request: Json) -> Json:
        read = await call(self.aggregate(request).read, **present(request, "justification"))
        if read is None:
            return {"state": None}
        return {"state": read.state, "sequence_number": read.sequence_number, "version": read.version}

    async def op_row(self, request: Json) -> Json:
        return {"row": await self.read_view(request, "get", "key")}

    async def op_list(self, request: Json) -> Json:
        return {"rows": (await self.read_view(request, "list", "where")).rows}

    async def op_all(self, request: Json) -> Json:
        rows = self.db(request).view(request["view"]).rows(request.get("where"), page_size=request["page_size"])
        return {"rows": await call(list, rows) if IS_SYNC else [row async for row in rows]}

    async def op_group(self, request: Json) -> Json:
        options = present(request, "by", "select", "zone", "sort", "limit")
        return asdict(await self.read_view(request, "group", "where", **options))

    async def op_walk(self, request: Json) -> Json:
        options = present(request, "edge", "depth", "limit")
        return asdict(await self.read_view(request, "walk", "where", start=request["from"], **options))

    async def op_csv(self, request: Json) -> Json:
        file, options = io.BytesIO(), present(request, "form", "fields", "by", "select", "zone", "sort")
        await self.read_view(request, "csv", "where", to=file, **options)
        return {"text": file.getvalue().decode()}

    async def op_events(self, request: Json) -> None:
        stream = self.db(request).events(**present(request, "after", "cursor", "aggregate_type", "event_type"))
        handle = StreamHandle(request["client"], stream, lambda it: {"event": it.data, "cursor": it.cursor})
        self.handles[request["handle"]] = handle

    async def op_watch(self, request: Json) -> None:
        stream = self.aggregate(request).watch()
        self.handles[request["handle"]] = StreamHandle(
            request["client"], stream, lambda it: {"state": it.data["state"]}
        )

    async def op_live(self, request: Json) -> None:
        view, grouping = self.db(request).view(request["view"]), present(request, "by", "select")
        query = (view.live_groups if grouping else view.live)(request["where"], **grouping)
        self.handles[request["handle"]] = LiveHandle(request["client"], query)

    async def op_snapshot(self, request: Json) -> Json:
        handle = self.handles[request["handle"]]
        assert isinstance(handle, LiveHandle)
        return handle.snapshot

    async def op_work(self, request: Json) -> None:
        self.handles[request["handle"]] = WorkerHandle(self.db(request), request)

    async def op_finish(self, request: Json) -> None:
        handle = self.handles[request["handle"]]
        assert isinstance(handle, WorkerHandle)
        index = [event for event, _ in handle.unfinished].index(request["event"])
        handle.unfinished.pop(index)[1].set_result(request["action"])

    async def op_next(self, request: Json) -> Json:
        return await self.handles[request["handle"]].next()

    async def op_close(self, request: Json) -> None:
        await self.handles[request["handle"]].close()


async def main() -> None:
    driver = Driver()
    while line := await asyncio.to_thread(sys.stdin.buffer.readline):
        driver.start(line)
    # Calls may still be blocked.
    os._exit(0)


asyncio.run(main())
