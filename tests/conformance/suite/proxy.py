"""A proxy with one port for each node. It records requests and applies faults; preflights and `/livez` just pass."""

import asyncio
import contextlib
import functools
import time
from collections.abc import Iterator
from dataclasses import dataclass

from . import wire
from .faults import Fault, Record, record_of
from .wire import Head

# On these routes a node reacts to a client's disconnect, so the proxy forwards it.
WAITING_ROUTES = ("events", "watch", "changes", "live", "pull")


@dataclass
class Exchange:
    head: Head
    body: bytes
    record: Record
    node_port: int
    client: asyncio.StreamWriter


class Proxy:
    """Unless `keep_alive`, closes each connection after one request, to prevent HTTP libraries' own retries."""

    def __init__(self, keep_alive: bool) -> None:
        self.keep_alive = keep_alive
        self.hides_leaders = False
        self.records: list[Record] = []
        self.faults: list[Fault] = []
        self.urls: list[str] = []
        self.servers: list[asyncio.Server] = []
        self.connections: set[asyncio.Task[None]] = set()
        self.streams: set[asyncio.StreamWriter] = set()

    async def listen(self, node_ports: list[int]) -> None:
        for node, port in enumerate(node_ports, 1):
            server = await asyncio.start_server(functools.partial(self.accept, node, port), wire.HOST, 0)
            self.servers.append(server)
            self.urls.append(f"http://{wire.HOST}:{server.sockets[0].getsockname()[1]}")

    async def close(self) -> None:
        for server in self.servers:
            server.close()
        for connection in self.connections:
            connection.cancel()
        await asyncio.gather(*self.connections, return_exceptions=True)

    def clear(self, name: str | None) -> None:
        """Ends the faults of that name, or all, and releases what they hold."""
        for fault in [fault for fault in self.faults if name in (None, fault.name)]:
            fault.cleared.set()
            self.faults.remove(fault)

    def break_streams(self) -> None:
        for client in self.streams:
            client.close()

    def fault_for(self, record: Record, message: bytes | None = None) -> Fault | None:
        return next((fault for fault in self.faults if fault.takes(record, message)), None)

    def accept(self, node: int, port: int, reader: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        connection = asyncio.create_task(self.serve(node, port, reader, client))
        self.connections.add(connection)
        connection.add_done_callback(self.connections.discard)

    async def serve(self, node: int, port: int, reader: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        with contextlib.closing(client), contextlib.suppress(*wire.BROKEN):
            is_reusable = True
            while is_reusable:
                head = await wire.read_head(reader)
                body = await wire.read_body(reader, head)
                record = record_of(node, head, body)
                answering = asyncio.create_task(self.answer(Exchange(head, body, record, port, client)))
                hangup = asyncio.create_task(self.notice_hangup(reader, record, answering))
                try:
                    await asyncio.wait([answering])
                finally:
                    answering.cancel()
                    hangup.cancel()
                    end(record)
                    await asyncio.wait([hangup])
                is_reusable = not answering.cancelled() and answering.result()

    async def notice_hangup(self, reader: asyncio.StreamReader, record: Record, answering: asyncio.Task[bool]) -> None:
        with contextlib.suppress(OSError):
            await reader.read(1)
        end(record)
        if record["route"] in WAITING_ROUTES:
            answering.cancel()

    async def answer(self, exchange: Exchange) -> bool:
        """Returns whether the connection can take another request."""
        record, fault = exchange.record, None
        if record["method"] != "OPTIONS" and record["path"] != "/livez":
            self.records.append(record)
            fault = self.fault_for(record)
        kind = fault.kind if fault else None
        origin = exchange.head.headers.get("origin")
        if kind == "drop":
            return False
        if fault and kind == "reply":
            return await self.deliver(exchange, *fault.reply(origin))
        if fault and kind == "hold":
            await fault.cleared.wait()
        reader, node = await asyncio.open_connection(wire.HOST, exchange.node_port)
        with contextlib.closing(node):
            node.write(exchange.head.with_body(exchange.body))
            head = await wire.read_head(reader)
            if self.hides_leaders:
                head.headers.pop("phalanx-route", None)
            is_stream = head.headers.get("content-type") == "text/event-stream"
            body = b"" if is_stream else await wire.read_body(reader, head)
            record.update(status=head.status, reply=wire.parse_json(body))
            if fault and kind == "hold_reply":
                await fault.cleared.wait()
            if kind == "lose_reply":
                return False
            if fault and kind == "replace_reply":
                return await self.deliver(exchange, *fault.reply(origin))
            if is_stream:
                await self.relay(exchange, head, reader)
                return False
        if kind == "truncate":
            exchange.client.write(head.with_body(body)[: -len(body) // 2])
            return False
        return await self.deliver(exchange, head, fault.rewritten(body) if fault else body)

    async def deliver(self, exchange: Exchange, head: Head, body: bytes) -> bool:
        exchange.record["status"] = head.status
        end(exchange.record)
        exchange.client.write(head.with_body(body, self.keep_alive))
        await exchange.client.drain()
        return self.keep_alive

    @contextlib.contextmanager
    def streaming(self, client: asyncio.StreamWriter) -> Iterator[None]:
        self.streams.add(client)
        try:
            yield
        finally:
            self.streams.remove(client)

    async def relay(self, exchange: Exchange, head: Head, node: asyncio.StreamReader) -> None:
        client, rest = exchange.client, b""
        client.write(head.encode({"transfer-encoding": "chunked", "connection": "close"}))
        with self.streaming(client):
            async for data in wire.read_chunks(node):
                *messages, rest = (rest + data).split(b"\n\n")
                for message in messages:
                    if client.is_closing() or not await self.relay_message(exchange, message + b"\n\n"):
                        return
            client.write(wire.chunk(b""))

    async def relay_message(self, exchange: Exchange, message: bytes) -> bool:
        """Returns whether the stream goes on."""
        client = exchange.client
        if fault := self.fault_for(exchange.record, message):
            # Split after the first byte of `at`, possibly inside a multi-byte character.
            offset = message.index(fault.at.encode()) + 1
            if fault.kind == "silence":
                await asyncio.Event().wait()
            elif fault.kind in ("cut", "split"):
                client.write(wire.chunk(message[:offset]))
                # Lets the client read the first part by itself.
                await asyncio.sleep(0.1)
                if fault.kind == "cut":
                    return False
                message = message[offset:]
            else:
                message = fault.text.encode() + fault.rewritten(message)
        client.write(wire.chunk(message))
        await client.drain()
        exchange.record["messages"] += b"data:" in message
        return True


def end(record: Record) -> None:
    if record["open"]:
        record.update(open=False, ended_s=time.monotonic())
