"""Shared resources of a run: a temporary folder, a web server for drivers, and cluster and driver factories."""

import contextlib
import itertools
import tempfile
import threading
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass, field
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from .cluster import Cluster
from .driver import Driver
from .proxy import Proxy
from .switch import Pair
from .wire import HOST


@dataclass
class Stage:
    binary: Path
    driver_command: list[str]
    directory: Path
    origin: str
    numbers: Iterator[int] = field(default_factory=itertools.count)

    @contextlib.asynccontextmanager
    async def cluster(self, size: int, principals: list[str], is_pair: bool = False) -> AsyncIterator[Cluster]:
        directory = self.directory / f"cluster-{next(self.numbers)}"
        cluster = (
            Pair(self.binary, directory, principals, self.origin)
            if is_pair
            else Cluster(self.binary, directory, size, principals, self.origin)
        )
        try:
            await cluster.start()
            yield cluster
        finally:
            cluster.stop()

    @contextlib.asynccontextmanager
    async def driver(self) -> AsyncIterator[Driver]:
        name = f"driver-{next(self.numbers)}"
        driver = Driver(self.driver_command, self.directory / "drivers" / name, f"{self.origin}/{name}/www/")
        try:
            await driver.start()
            yield driver
        finally:
            await driver.stop()


@contextlib.asynccontextmanager
async def proxy_before(cluster: Cluster, keep_alive: bool) -> AsyncIterator[Proxy]:
    proxy = Proxy(keep_alive)
    try:
        await proxy.listen(cluster.ports())
        yield proxy
    finally:
        await proxy.close()


@contextlib.contextmanager
def open_stage(binary: Path, driver_command: list[str]) -> Iterator[Stage]:
    with tempfile.TemporaryDirectory(prefix="phalanx-conformance-", ignore_cleanup_errors=True) as directory:

        class Pages(SimpleHTTPRequestHandler):
            def __init__(self, *arguments: Any) -> None:
                super().__init__(*arguments, directory=f"{directory}/drivers")

            def log_message(self, format: str, *arguments: Any) -> None:
                pass

        with ThreadingHTTPServer((HOST, 0), Pages) as pages:
            threading.Thread(target=pages.serve_forever, args=[0.1], daemon=True).start()
            try:
                yield Stage(binary, driver_command, Path(directory), f"http://{HOST}:{pages.server_port}")
            finally:
                pages.shutdown()
