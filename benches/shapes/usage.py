"""Reads what all processes below this one have used. This process sends the requests, and does not count."""

import contextlib
import functools
import os
import resource
import time
from collections.abc import Collection
from pathlib import Path
from typing import NamedTuple

QUIET_SECONDS = 0.1
QUIET_MS_PER_NODE = 7
MAX_BUSY_SECONDS = 60


class Usage(NamedTuple):
    processor_ms: float
    written_kb: float
    memory_mib: float
    elapsed_ms: float


def stat(path: Path) -> list[str]:
    """The fields of a process or thread from its state on, or none if it has ended."""
    try:
        return (path / "stat").read_text().rpartition(")")[2].split()
    except OSError:
        return []


@functools.cache
def parent(pid: str, _inode: int) -> list[str]:
    """The inode tells a new process from an earlier one with its id."""
    return stat(Path("/proc", pid))[1:2]


def descendants(excluded: Collection[int]) -> list[Path]:
    parents = {it.name: parent(it.name, it.inode()) for it in os.scandir("/proc") if it.name.isdigit()}
    found = [str(os.getpid())]
    for process in found:
        found += [pid for pid in parents if parents[pid] == [process] and int(pid) not in excluded]
    return [Path("/proc", pid) for pid in found[1:]]


def number(path: Path, name: str) -> int:
    return int(path.read_text().split(f"\n{name}:")[1].split()[0])


def read(excluded: Collection[int]) -> Usage:
    """Totals so far, and the anonymous memory now. A process that has ended is in the totals of its parent."""
    ended = resource.getrusage(resource.RUSAGE_CHILDREN)
    seconds, written, kib = ended.ru_utime + ended.ru_stime, ended.ru_oublock * 512, 0
    for process in descendants(excluded):
        with contextlib.suppress(OSError, IndexError):
            # This is the clock of `clock_getcpuclockid`, which is finer than the ticks of `stat`.
            seconds += time.clock_gettime(~int(process.name) << 3 | 2)
            seconds += sum(map(int, stat(process)[13:15])) / os.sysconf("SC_CLK_TCK")
            written += number(process / "io", "write_bytes")
            kib += number(process / "status", "RssAnon")
    return Usage(seconds * 1000, written / 1000, kib / 1024, time.monotonic() * 1000)


def is_any_running(excluded: Collection[int]) -> bool:
    with contextlib.suppress(OSError):
        threads = [thread for process in descendants(excluded) for thread in (process / "task").iterdir()]
        return any(stat(thread)[:1] in (["R"], ["D"]) for thread in threads)
    return True


def when_quiet(excluded: Collection[int], nodes: int) -> Usage:
    """Waits for background work to end, so that it counts for the shape that has caused it."""
    deadline, before = time.monotonic() + MAX_BUSY_SECONDS, read(excluded)
    while time.monotonic() < deadline:
        time.sleep(QUIET_SECONDS)
        now = read(excluded)
        if now.processor_ms - before.processor_ms < QUIET_MS_PER_NODE * max(nodes, 1) and not is_any_running(excluded):
            break
        before = now
    return before
