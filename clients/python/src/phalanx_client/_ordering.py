"""Makes the writes to one aggregate wait for each other, so that no retry overtakes a later command.

Invariant: a write joins the queues of all its aggregates at once, so writes cannot deadlock.
"""

import threading
from collections import deque
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager

from ._io import Io, Signal

type AggregateName = tuple[str, str]


class Ordering:
    """The unfinished writes of one process. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._queues: dict[AggregateName, deque[Signal]] = {}

    @asynccontextmanager
    async def turn(self, io: Io, aggregates: Iterable[AggregateName]) -> AsyncIterator[None]:
        names, write = set(aggregates), io.signal()
        with self._lock:
            queues = {name: self._queues.setdefault(name, deque()) for name in names}
            for queue in queues.values():
                queue.append(write)
        try:
            while any(queue[0] is not write for queue in queues.values()):
                await write.wait()
            yield
        finally:
            with self._lock:
                for name, queue in queues.items():
                    queue.remove(write)
                    if queue:
                        queue[0].set()
                    else:
                        del self._queues[name]
