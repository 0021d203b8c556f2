"""A driver's process, and the JSON lines that it speaks."""

import asyncio
import contextlib
import itertools
import json
import os
import signal
from pathlib import Path
from typing import Any

from .matching import Failure, is_number
from .processes import DIE_WITH_PARENT

MAX_SAFE_INTEGER = 2**53 - 1
START_TIMEOUT_S = 120

Answer = dict[str, Any]


def encode(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: encode(part) for name, part in value.items()}
    if isinstance(value, list):
        return [encode(part) for part in value]
    return {"$int": str(value)} if is_number(value) and abs(value) > MAX_SAFE_INTEGER else value


def decode(members: dict[str, Any]) -> Any:
    return int(members["$int"]) if list(members) == ["$int"] else members


class Driver:
    process: asyncio.subprocess.Process
    reading: asyncio.Task[None]

    def __init__(self, command: list[str], directory: Path, url: str) -> None:
        self.command, self.directory, self.url = command, directory, url
        self.numbers = itertools.count(1)
        self.waiting: dict[int, asyncio.Future[Answer]] = {}
        self.capabilities: set[str] = set()
        (directory / "www").mkdir(parents=True)

    async def start(self) -> None:
        with (self.directory / "stderr").open("ab") as log:
            self.process = await asyncio.create_subprocess_exec(
                *DIE_WITH_PARENT,
                *self.command,
                env=os.environ | {"CONFORMANCE_DIR": str(self.directory), "CONFORMANCE_URL": self.url},
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=log,
                limit=64 << 20,
                start_new_session=True,
            )
        self.reading = asyncio.create_task(self.read())
        hello = await self.answer(self.call({"op": "hello"})[1], START_TIMEOUT_S)
        self.capabilities = set(hello["ok"]["capabilities"])

    async def read(self) -> None:
        assert self.process.stdout
        async for line in self.process.stdout:
            answer = json.loads(line, object_hook=decode)
            if waiting := self.waiting.pop(answer.pop("call"), None):
                waiting.set_result(answer)

    def call(self, members: dict[str, Any]) -> tuple[int, asyncio.Future[Answer]]:
        assert self.process.stdin
        number = next(self.numbers)
        self.waiting[number] = asyncio.get_running_loop().create_future()
        if not self.reading.done():
            self.process.stdin.write(json.dumps(encode(members) | {"call": number}).encode() + b"\n")
        return number, self.waiting[number]

    async def answer(self, call: asyncio.Future[Answer], patience_s: float) -> Answer:
        either: list[asyncio.Future[Any]] = [call, self.reading]
        await asyncio.wait(either, timeout=patience_s, return_when=asyncio.FIRST_COMPLETED)
        if call.done():
            return call.result()
        if self.reading.done():
            reason = f"has written an invalid line ({error})" if (error := self.reading.exception()) else "has ended"
            raise RuntimeError(f"the driver {reason}:\n{self.log()}")
        raise Failure(f"the driver did not answer within {patience_s:g} s")

    def log(self) -> str:
        return (self.directory / "stderr").read_text(errors="replace")[-4000:]

    async def kill(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.reading.cancel()
        await self.process.wait()

    async def stop(self) -> None:
        if not hasattr(self, "process"):
            return
        assert self.process.stdin
        self.process.stdin.close()
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self.process.wait(), 3)
        await self.kill()
