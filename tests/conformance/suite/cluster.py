"""Starts, kills and restores real nodes with an access policy, and queries them without the proxy."""

import asyncio
import hashlib
import os
import re
import signal
import subprocess
import uuid
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from . import wire
from .matching import Failure, brief, eventually, expect
from .processes import DIE_WITH_PARENT, free_port

PATIENCE_S = 60
ADMIN_TOKEN = "admin-token-of-the-conformance-suite"
# A scenario's principal sees only its own events and rows, so scenarios can share a cluster.
ROLES = """
[roles.admin]
allow = ["*"]
[roles.scenario]
allow = [
  "command:*/*/*", "transaction:*", "read:*/*", "subscription:*",
  "events:account/{subject}-*", "view:accounts?owner={subject}", "view:transfers",
]
"""


def token_of(principal: str, name: str) -> str:
    """Each principal has the tokens `first`, `second` and `expired`."""
    return f"{name}-token-of-{principal}"


@dataclass
class Node:
    id: int
    data_dir: Path
    port: int = field(default_factory=free_port)
    cluster_port: int = field(default_factory=free_port)
    process: subprocess.Popen[bytes] | None = None
    is_paused: bool = False


class Cluster:
    """Three nodes with four shards, or one node with one shard and a backup."""

    def __init__(self, binary: Path, directory: Path, size: int, principals: list[str], origin: str) -> None:
        self.binary, self.directory, self.principals, self.origin = binary, directory, principals, origin
        self.nodes = [Node(number, directory / f"data-{number}") for number in range(1, size + 1)]
        self.shards = 1 if size == 1 else 4
        self.settings = ""
        self.expired = {token_of(principal, "expired") for principal in principals}
        (directory / "backup").mkdir(parents=True)
        self.write_policy()

    def ports(self) -> list[int]:
        """The HTTP ports of all nodes that clients know."""
        return [node.port for node in self.nodes]

    def write_policy(self) -> None:
        tokens = [("admin", "admin", ADMIN_TOKEN)]
        for name in ("first", "second", "expired"):
            tokens += [(principal, "scenario", token_of(principal, name)) for principal in self.principals]
        text = ROLES
        for principal, role, token in tokens:
            digest = hashlib.sha256(token.encode()).hexdigest()
            text += f'[[tokens]]\nname = "{principal}"\nsha256 = "{digest}"\nroles = ["{role}"]\n'
            if token in self.expired:
                text += "expires = 2020-01-01T00:00:00Z\n"
        draft = self.directory / "policy.new"
        draft.write_text(text)
        draft.replace(self.directory / "policy.toml")

    def spawn(self, node: Node, *arguments: str) -> subprocess.Popen[bytes]:
        is_alone = len(self.nodes) == 1
        settings = f"""
            node = {{ id = {node.id}, data_dir = "{node.data_dir}" }}
            http = {{ listen = "{wire.HOST}:{node.port}", allowed_origins = ["{self.origin}"] }}
            auth.policy_file = "{self.directory}/policy.toml"
            backup.url = "{f"file://{self.directory}/backup" if is_alone else ""}"
            journal.reserve_free_bytes = 0
            modules.samples = true
            # A busy machine should cause no election.
            raft = {{ election_timeout_min_ms = 900, election_timeout_max_ms = 1200 }}
            {self.settings}
            [cluster]
            listen = "{wire.HOST}:{node.cluster_port}"
            shards = {self.shards}
            balance_interval_ms = 0
        """
        for peer in self.nodes:
            settings += f'[[cluster.peers]]\nid = {peer.id}\naddress = "{wire.HOST}:{peer.cluster_port}"\n'
        config = self.directory / f"node-{node.id}.toml"
        config.write_text(settings)
        with (self.directory / f"node-{node.id}.log").open("ab") as log:
            return subprocess.Popen(
                [*DIE_WITH_PARENT, self.binary, *arguments, "--config", config],
                env={name: value for name, value in os.environ.items() if not name.startswith("PHALANX_")},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def log_of(self, node: Node) -> str:
        return (self.directory / f"node-{node.id}.log").read_text()[-2000:]

    async def start(self) -> None:
        """Starts the nodes that are down and resumes the paused ones. Returns once all answer views."""
        for node in self.nodes:
            if node.process is None:
                node.process = self.spawn(node, "serve")
            elif node.is_paused:
                node.process.send_signal(signal.SIGCONT)
                node.is_paused = False

        async def check() -> None:
            for node in self.nodes:
                if node.process and node.process.poll() is not None:
                    raise RuntimeError(f"node {node.id} has ended:\n{self.log_of(node)}")
                for line in ("GET /readyz", "GET /v1/views/accounts?limit=1"):
                    expect(f"{line} at node {node.id}", [200, {}], list(await self.request(node, line)))

        await eventually(PATIENCE_S, check)

    def kill(self, node: Node) -> None:
        if node.process:
            node.process.kill()
            node.process.wait()
        node.process, node.is_paused = None, False

    def pause(self, node: Node) -> None:
        if node.process:
            node.process.send_signal(signal.SIGSTOP)
            node.is_paused = True

    def stop(self) -> None:
        for node in self.nodes:
            self.kill(node)

    async def restore(self, point: str) -> None:
        """Replaces the only node by one that is restored from its backup, at the same address."""
        (node,) = self.nodes
        self.kill(node)
        node.data_dir = self.directory / f"restored-{uuid.uuid4().hex}"
        restoring = self.spawn(node, "restore", "--point", point)
        if await asyncio.to_thread(restoring.wait, PATIENCE_S) != 0:
            raise RuntimeError(f"the restore has failed:\n{self.log_of(node)}")
        await self.start()

    async def expire(self, token: str) -> None:
        self.expired.add(token)
        self.write_policy()

        async def check() -> None:
            for node in self.nodes:
                status, _ = await wire.request(node.port, "GET /v1/whoami", {"authorization": f"Bearer {token}"})
                expect("the status for an expired token", 401, status)

        await eventually(PATIENCE_S, check)

    async def request(self, node: Node, line: str, body: Any = None, key: str | None = None) -> tuple[int, Any]:
        headers = {"authorization": f"Bearer {ADMIN_TOKEN}"} | ({"idempotency-key": key} if key else {})
        return await wire.request(node.port, line, headers, body)

    async def ask(self, line: str, body: Any = None, node: Node | None = None) -> Any:
        """The body of a successful answer, from the given node or a running one. Outages are waited out."""
        key = uuid.uuid4().hex if "/commands/" in line else None

        async def attempt() -> tuple[int, Any]:
            running = next(node for node in self.nodes if node.process and not node.is_paused)
            status, reply = await self.request(node or running, line, body, key)
            if status == 0 or (status >= 400 and reply["retryable"]):
                raise Failure(f"{line}: {status} {brief(reply)}")
            return status, reply

        status, reply = await eventually(PATIENCE_S, attempt)
        if status >= 300:
            raise Failure(f"{line}: {status} {brief(reply)}")
        return reply

    async def forwards(self) -> float:
        """How many requests the running nodes have forwarded."""
        total = 0.0
        for node in self.nodes:
            if node.process and not node.is_paused:
                text = await self.ask("GET /metrics", node=node)
                counts = re.findall(r"^phalanx_forwards_total\S* (\S+)$", text, re.MULTILINE)
                total += sum(map(float, counts))
        return total

    async def open_account(self, account: str, owner: str) -> None:
        """Returns once every node's view has the row."""
        line = f"POST /v1/aggregates/account/{account}/commands/OpenAccount"
        opened = await self.ask(line, {"owner": owner, "currency": "EUR"})
        for node in self.nodes:
            await self.ask(f"GET /v1/views/accounts?limit=1&after={opened['position']}&wait=5s", node=node)

    async def history(self, aggregate: str) -> list[dict[str, Any]]:
        """All events of `type/id`."""
        events: list[dict[str, Any]] = []
        while True:
            page = await self.ask(f"GET /v1/aggregates/{aggregate}/events?limit=500&from_sequence={len(events) + 1}")
            events += page
            if len(page) < 500:
                return events
