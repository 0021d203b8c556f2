"""The positions of a session's own writes, which its reads must reflect."""

import base64
import json
import os
import re
import threading
from collections import OrderedDict
from collections.abc import Mapping

MAX_AGGREGATES = 10_000

_lock = threading.Lock()


def _replace_lock() -> None:
    # The thread that held the lock does not exist in a forked child.
    global _lock
    _lock = threading.Lock()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_replace_lock)


def parse(*lists: str) -> dict[int, int]:
    """Parses comma-separated lists of `shard:number` positions, and returns the highest number for each shard."""
    highest: dict[int, int] = {}
    for text in filter(None, lists):
        for position in text.split(","):
            parts = re.fullmatch(r"([0-9]{1,10}):([0-9]{1,20})", position)
            if not parts:
                raise ValueError(f"a position has the form shard:number, not {position!r}")
            shard, number = int(parts[1]), int(parts[2])
            highest[shard] = max(number, highest.get(shard, 0))
    return highest


def render(positions: Mapping[int, int]) -> str:
    return ",".join(f"{shard}:{number}" for shard, number in sorted(positions.items()))


class Positions:
    """The highest position per shard and per recently written aggregate. Thread-safe."""

    def __init__(self, exported: str = "") -> None:
        self._shards: dict[int, int] = {}
        self._aggregates: OrderedDict[tuple[str, str], tuple[int, int]] = OrderedDict()
        if not exported or ":" in exported:
            self.add(exported)
        else:
            self._add_from_typescript(exported)

    def _add_from_typescript(self, exported: str) -> None:
        """Imports the TypeScript client's export: base64url of timelines, their positions and recent aggregates."""
        try:
            _, _, by_timeline, aggregates, *_ = json.loads(base64.urlsafe_b64decode(exported + "=="))
            for _, positions in by_timeline:
                self.add(positions)
            for name, known in aggregates:
                if position := known.get("written", {}).get("position"):
                    aggregate_type, aggregate_id = name.split("/", 1)
                    self.add_write((aggregate_type, aggregate_id), position)
        except (ValueError, TypeError, AttributeError, RecursionError) as error:
            raise ValueError("positions must come from export_positions(), or be a list of shard:number") from error

    def export(self) -> str:
        with _lock:
            return render(self._shards)

    def add(self, positions: str) -> None:
        with _lock:
            for shard, number in parse(positions).items():
                self._shards[shard] = max(number, self._shards.get(shard, 0))

    def add_write(self, aggregate: tuple[str, str], position: str) -> None:
        [new] = parse(position).items()
        self.add(position)
        with _lock:
            old = self._aggregates.pop(aggregate, new)
            self._aggregates[aggregate] = old if old[1] > new[1] else new
            if len(self._aggregates) > MAX_AGGREGATES:
                self._aggregates.popitem(last=False)

    def of(self, aggregate: tuple[str, str]) -> str:
        """The position of the last write to an aggregate, or an empty string."""
        with _lock:
            found = self._aggregates.get(aggregate)
        return render(dict([found])) if found else ""

    def drop(self, refused: str, timeline: int) -> None:
        """Drops positions that may be lost, after a node answered the `refused` positions with `position-unknown`.

        `timeline` is the position at which the log resumed after the last restore. Positions below it are dropped.
        If all refused positions are at or above `timeline`, they are dropped too. In that case the cause is not a
        restore: they come from another cluster, or a data directory was replaced by an older copy.
        """
        sent = parse(refused)
        foreign = {} if any(number < timeline for number in sent.values()) else sent

        def is_kept(shard: int, number: int) -> bool:
            return number >= timeline and number > foreign.get(shard, -1)

        with _lock:
            self._shards = {shard: number for shard, number in self._shards.items() if is_kept(shard, number)}
            self._aggregates = OrderedDict((name, at) for name, at in self._aggregates.items() if is_kept(*at))
