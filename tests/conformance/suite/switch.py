"""A node with one shard, and its standby with four."""

from pathlib import Path

from .cluster import PATIENCE_S, Cluster
from .matching import eventually, expect


class Pair(Cluster):
    """`nodes` holds the source, and after `promote` its successor."""

    def __init__(self, binary: Path, directory: Path, principals: list[str], origin: str) -> None:
        super().__init__(binary, directory, 1, principals, origin)
        self.settings = "backup.interval_s = 1"
        self.standby = Cluster(binary, directory / "standby", 1, principals, origin)
        self.standby.shards = 4
        self.standby.settings = f'standby = {{ from = "file://{directory}/backup", poll_interval_ms = 50 }}'
        self.source = self.nodes[0]

    def ports(self) -> list[int]:
        return [self.source.port, *self.standby.ports()]

    async def start(self) -> None:
        await super().start()
        (node,) = self.standby.nodes
        node.process = self.standby.spawn(node, "serve")

        async def check() -> None:
            if node.process and node.process.poll() is not None:
                raise RuntimeError(f"the standby has ended:\n{self.standby.log_of(node)}")
            answer = await self.request(node, "GET /v1/standby")
            expect("the standby's status", [200, {"state": "following", "blockers": []}], list(answer))

        await eventually(PATIENCE_S, check)

    async def seal(self) -> None:
        status = await self.standby.ask("GET /v1/standby")
        await self.ask("POST /v1/cluster/seal", {"standby": status["timeline"]})

    async def promote(self) -> None:
        status = await self.ask("GET /v1/standby")
        await self.standby.ask("POST /v1/standby/promote", {"seal": status["seal"]})
        self.nodes = self.standby.nodes

    def stop(self) -> None:
        self.kill(self.source)
        self.standby.stop()
