"""The checks of the step `seen`, over the requests that the proxy has recorded."""

import itertools
import math
from dataclasses import dataclass, field
from typing import Any

from .faults import Record
from .matching import Failure, brief, expect, matches, pick

SHOWN = ("node", "method", "path", "query", "key", "token", "fault", "status", "open", "messages", "body")


def summary(record: Record) -> dict[str, Any]:
    conditions = {name: record["headers"].get(name) for name in ("if-match", "phalanx-timeline", "last-event-id")}
    return {name: value for name, value in ({name: record.get(name) for name in SHOWN} | conditions).items() if value}


def covers(after: list[str], position: str) -> bool:
    shard, number = position.split(":")
    return any(int(n) >= int(number) for s, _, n in (each.partition(":") for each in after) if s == shard)


@dataclass
class Seen:
    on: Any = field(default_factory=dict)
    count: Any = field(default_factory=lambda: {"MIN": 1})
    each: Any = field(default_factory=dict)
    starts: list[Any] = field(default_factory=list)
    same: list[str] = field(default_factory=list)
    distinct: list[str] = field(default_factory=list)
    serial: bool = False
    first_pause_ms: int = 0

    def check(self, records: list[Record], positions: list[str]) -> list[Record]:
        """Returns the requests that match `on`. The last one's `after` must cover the positions."""
        found = [record for record in records if matches(self.on, record)]
        expect("the number of requests", self.count, len(found))
        if len(found) < len(self.starts):
            raise Failure(f"expected at least {len(self.starts)} requests, found {len(found)}")
        for pattern, record in [*zip(self.starts, found, strict=False), *((self.each, each) for each in found)]:
            if not matches(pattern, record):
                raise Failure(f"expected a request like {brief(pattern)}, found {brief(summary(record))}")
        for path in self.same + self.distinct:
            values = [pick(record, path) for record in found]
            if None in values or len(set(values)) != (1 if path in self.same else len(values)):
                raise Failure(f"the requests have the {path} {brief(values)}")
        pauses_s = [b["started_s"] - a.get("ended_s", math.inf) for a, b in itertools.pairwise(found)]
        if self.serial and any(pause < 0 for pause in pauses_s):
            raise Failure("a request began before the previous one had ended")
        if self.first_pause_ms:
            expect("the pause before the second request, in ms", {"MIN": self.first_pause_ms}, pauses_s[0] * 1000)
        for position in positions:
            if not covers(found[-1]["after"], position):
                raise Failure(f"after={','.join(found[-1]['after'])} does not cover {position}")
        return found
