"""Just enough HTTP/1.1 for the proxy, which must control every byte, and for the runner's own requests."""

import asyncio
import json
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any

HOST = "127.0.0.1"
BROKEN = (OSError, asyncio.IncompleteReadError)
FRAMING = ("connection", "keep-alive", "content-length", "transfer-encoding")


@dataclass
class Head:
    """The first line and the headers, whose names are in lower case."""

    line: str
    headers: dict[str, str]

    @property
    def status(self) -> int:
        return int(self.line.split()[1])

    def encode(self, framing: dict[str, str]) -> bytes:
        kept = {name: value for name, value in self.headers.items() if name not in FRAMING}
        lines = [self.line, *(f"{name}: {value}" for name, value in (kept | framing).items()), "", ""]
        return "\r\n".join(lines).encode("latin-1")

    def with_body(self, body: bytes, keep_alive: bool = False) -> bytes:
        connection = "keep-alive" if keep_alive else "close"
        return self.encode({"content-length": str(len(body)), "connection": connection}) + body


async def read_head(reader: asyncio.StreamReader) -> Head:
    line, *lines = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1").strip().split("\r\n")
    headers: dict[str, str] = {}
    for header in lines:
        name, _, value = header.partition(":")
        name, value = name.lower(), value.strip()
        headers[name] = f"{headers[name]}, {value}" if name in headers else value
    return Head(line, headers)


async def read_chunks(reader: asyncio.StreamReader) -> AsyncIterator[bytes]:
    while size := int(await reader.readuntil(b"\r\n"), 16):
        yield (await reader.readexactly(size + 2))[:-2]
    await reader.readuntil(b"\r\n")


async def read_body(reader: asyncio.StreamReader, head: Head) -> bytes:
    if head.headers.get("transfer-encoding") == "chunked":
        return b"".join([part async for part in read_chunks(reader)])
    return await reader.readexactly(int(head.headers.get("content-length", 0)))


def chunk(data: bytes) -> bytes:
    return b"%x\r\n%s\r\n" % (len(data), data)


def parse_json(body: bytes) -> Any:
    try:
        return json.loads(body)
    except ValueError:
        return None


async def request(port: int, line: str, headers: dict[str, str], body: Any = None) -> tuple[int, Any]:
    """Sends `line`, such as `GET /readyz`. Returns the status and the JSON or text; status 0 if there is no answer."""
    head = Head(f"{line} HTTP/1.1", {"host": f"{HOST}:{port}", "content-type": "application/json"} | headers)
    try:
        async with asyncio.timeout(30):
            reader, writer = await asyncio.open_connection(HOST, port)
            try:
                writer.write(head.with_body(b"" if body is None else json.dumps(body).encode()))
                reply = await read_head(reader)
                data = await read_body(reader, reply)
                is_text = reply.headers.get("content-type", "").startswith("text/plain")
                return reply.status, data.decode() if is_text else parse_json(data)
            finally:
                writer.close()
    except BROKEN as error:
        return 0, repr(error)
