"""Learns from `Phalanx-Route` response headers which URL reaches the leader of an aggregate's shard.

A URL is chosen only after a `/livez` probe has identified its node, so commands never serve as probes.
Threads share this without a lock: a lost update only causes a forwarded request or an extra probe.
"""

import math
import re
import time
from collections import OrderedDict
from collections.abc import Sequence
from contextlib import suppress

import httpx

from ._io import Io
from ._ordering import AggregateName

_MAX_KEYS = 10_000
_PROBE_TIMEOUT_S = 2
# After a URL has been probed or has failed, it is not probed for this long.
_PROBE_INTERVAL_S = 10

ANY_SHARD = ""
"""The routing key for an unknown shard. It finds a leader only in one-shard clusters."""


def shard_key_of(aggregate: AggregateName) -> str:
    """An aggregate's routing key."""
    return f"{aggregate[0]}/{aggregate[1]}"


def _parts_of(key: str) -> tuple[str, str]:
    """Returns the two keys under which an aggregate's shard may be cached.

    The first is the aggregate's type, which determines the shard if the type is in `cluster.boundaries`. The second is
    the partition of its id, or the whole `key` if the id has no partition.
    """
    kind, slash, rest = key.partition("/")
    partition, mark, _ = rest.partition("!")
    return kind + slash, partition + mark if mark else key


def _hint_of(response: httpx.Response) -> dict[str, str]:
    return dict(re.findall(r"(\w+)=([^\s,;]+)", response.headers.get("phalanx-route", "")))


class Leaders:
    """Tracks shard leaders. A `node` is an index into `urls`; node names come from `Phalanx-Route`."""

    def __init__(self, io: Io, urls: Sequence[str], is_enabled: bool) -> None:
        self._io = io
        self._urls = urls
        self._is_enabled = is_enabled and len(urls) > 1
        # Cached shards, keyed by a result of `_parts_of`. The least recently used entry comes first.
        self._shards: OrderedDict[str, str] = OrderedDict()
        # Leader names by shard.
        self._leaders: dict[str, str] = {}
        self._names: list[str | None] = [None] * len(urls)
        self._next_probe_at = [-math.inf] * len(urls)
        self._has_one_shard = False
        # The last seen timeline and shard count, which identify the cluster.
        self._cluster: str | None = None

    def node_for(self, key: str | None, fallback: int) -> int:
        if key is None:
            return fallback
        by_type, by_id = _parts_of(key)
        shard = self._shards.get(by_type) or self._shards.get(by_id, "")
        leader = self._leaders.get("0" if self._has_one_shard else shard)
        return next((node for node, name in enumerate(self._names) if name and name == leader), fallback)

    def learn(self, key: str | None, node: int, response: httpx.Response) -> None:
        """Records the `Phalanx-Route` header of a successful reply."""
        if key is None or not self._is_enabled:
            return
        name, leader, shard, shards, by = map(_hint_of(response).get, ("node", "leader", "shard", "shards", "by"))
        if shards:
            self._note_cluster(f"{response.headers.get('phalanx-timeline')} {shards}")
        if self._names[node] not in (None, name):
            # A different node answered, so the URL is a load balancer or its node was replaced.
            self.avoid(node)
            return
        if not leader or not shard:
            return
        self._has_one_shard = shards == "1"
        self._leaders[shard] = leader
        if not self._has_one_shard:
            if key == ANY_SHARD:
                return
            by_type, by_id = _parts_of(key)
            part = by_type if by == "type" else by_id
            self._shards.pop(by_type, None)
            self._shards.pop(part, None)
            self._shards[part] = shard
            if len(self._shards) > _MAX_KEYS:
                # Another thread may have emptied the cache since the length check.
                with suppress(KeyError):
                    self._shards.popitem(last=False)
        if leader != name and leader not in self._names:
            self._probe_all_but(node)

    def avoid(self, node: int) -> None:
        """Stops choosing `node` until a later probe succeeds."""
        self._names[node] = None
        self._next_probe_at[node] = time.monotonic() + _PROBE_INTERVAL_S

    def forget_leaders(self) -> None:
        """Clears the cached leaders after a failover, because the next URL may belong to another cluster."""
        self._leaders.clear()

    def _note_cluster(self, cluster: str) -> None:
        """Resets routing if a different cluster answers.

        The new cluster has other shards and leaders, and nodes that refused requests as a standby may now accept them.
        """
        if self._cluster not in (None, cluster):
            self._shards.clear()
            self._leaders.clear()
            self._names = [None] * len(self._urls)
            self._next_probe_at = [-math.inf] * len(self._urls)
        self._cluster = cluster

    def _probe_all_but(self, answering: int) -> None:
        now = time.monotonic()
        for node, due in enumerate(self._next_probe_at):
            if node != answering and now >= due:
                self._next_probe_at[node] = now + _PROBE_INTERVAL_S
                probe = self._probe(node)
                try:
                    self._io.spawn(probe)
                except RuntimeError:
                    # Threads cannot be started, for example during interpreter shutdown. That must not
                    # fail the command.
                    probe.close()

    async def _probe(self, node: int) -> None:
        if self._io.is_closed:
            return
        name, url = None, f"{self._urls[node]}/livez"
        # A custom or concurrently closed HTTP client may raise anything.
        with suppress(Exception):
            exchange = await self._io.send("GET", url, is_stream=False, timeout=_PROBE_TIMEOUT_S)
            await exchange.close()
            name = _hint_of(exchange.response).get("node")
        self._names[node] = name
