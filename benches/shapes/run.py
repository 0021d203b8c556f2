"""What a shape works with: the nodes of one binary at one size, requests to them, and the measurement."""

import contextlib
import http.client
import json
import subprocess
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from queries import Failure, Node, free_port, running

from . import tools, usage
from .usage import Usage

PROGRAMS = Path(__file__).parent / "programs"
TIMEOUT_SECONDS = 120
SAMPLE_SECONDS = 0.1
BATCH = 500
MIN_REPEATS = 3
# A node repeats the first calls of each command in a freshly loaded module.
WARM_UPS = 4

# The variants of a shape. All but the first run modules.
RUST, MODULE, POSTGRES, CLUSTER = "rust", "module", "postgres", "cluster"


def expect(found: object, expected: object) -> None:
    if found != expected:
        raise Failure(f"expected {expected!r}, found {found!r}")


def wait_until(is_done: Callable[[], object]) -> None:
    deadline, pause = time.monotonic() + TIMEOUT_SECONDS, 0.005
    while not is_done():
        if time.monotonic() > deadline:
            raise Failure(f"not done after {TIMEOUT_SECONDS} s")
        time.sleep(pause := min(pause * 1.5, 0.2))


def read_until(stream: Iterable[bytes], text: str, times: int = 1) -> None:
    for line in stream:
        if (times := times - line.count(text.encode())) <= 0:
            return
    raise Failure(f"a stream ended before {text}")


def module(function: str, **options: object) -> str:
    """The source of the module that a function of `modules.js` makes."""
    return f"{(PROGRAMS / 'modules.js').read_text()}export default {function}({json.dumps(options)});\n"


class Run:
    def __init__(self, binary: str, variant: str, size: int, seconds: float, directory: Path) -> None:
        self.binary, self.variant, self.size, self.seconds, self.directory = binary, variant, size, seconds, directory
        # What lasts for the whole fixture, until the nodes stop, and for one shape.
        self.servers, self.processes, self.held = contextlib.ExitStack(), contextlib.ExitStack(), contextlib.ExitStack()
        self.store = "sqlite"
        # Members log errors while one of them is joining.
        self.settings = {"cluster.shards": "8", "log.level": "'off'"} if variant == CLUSTER else {"cluster.shards": "1"}
        self.settings["modules.samples"] = json.dumps(variant == RUST)
        self.addresses = {id: f'"127.0.0.1:{free_port()}"' for id in ([1, 2, 3] if variant == CLUSTER else [])}
        self.nodes: list[Node] = []
        self.unmeasured: set[int] = set()
        self.used: Usage | None = None
        self.count = self.failed = 0

    @property
    def node(self) -> Node:
        return self.nodes[0]

    def start(self, settings: dict[str, str] | None = None) -> None:
        """Starts or restarts the nodes, with further settings as TOML."""
        self.processes.close()
        self.settings |= settings or {}
        if self.variant == POSTGRES and self.store == "sqlite":
            self.store = self.servers.enter_context(tools.postgres(self.directory))
        self.nodes = [self.launch(f"node-{id}", self.member(id)) for id in self.addresses or [1]]
        for node in self.nodes:
            node.ask("/readyz")

    def member(self, id: int) -> dict[str, str]:
        peers = ", ".join(f"{{id = {id}, address = {address}}}" for id, address in self.addresses.items())
        return (
            {"node.id": str(id), "cluster.listen": self.addresses[id], "cluster.peers": f"[{peers}]"} if peers else {}
        )

    def launch(self, name: str, settings: dict[str, str], until: contextlib.ExitStack | None = None) -> Node:
        (directory := self.directory / name).mkdir(exist_ok=True)
        started = running(self.binary, self.store, directory, self.settings | settings)
        node = (until or self.processes).enter_context(started)
        node.retry_seconds = TIMEOUT_SECONDS
        return node

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.node.connection.port}"

    def cli(self, *arguments: object, exit_codes: Sequence[int] = (0,)) -> str:
        command = [self.binary, *map(str, arguments)]
        variables = {"PHALANX_URL": self.url}
        done = subprocess.run(
            command, check=False, capture_output=True, text=True, env=variables, timeout=TIMEOUT_SECONDS
        )
        if done.returncode not in exit_codes:
            raise Failure(f"phalanx {arguments[0]}: {done.stderr or done.stdout}")
        return done.stdout

    def get(self, target: str) -> Any:
        return self.node.ask(f"/v1/{target}")

    def post(self, target: str, body: object = None) -> Any:
        return self.node.ask(f"/v1/{target}", "POST", None if body is None else json.dumps(body))

    def deploy(self, name: str, source: str, query: str = "") -> Any:
        return self.node.ask(f"/v1/modules/{name}{query}", "PUT", source, "text/javascript")

    def send(self, aggregate: str, command: str, **body: object) -> Any:
        return self.post(f"aggregates/{aggregate}/commands/{command}", body)

    def state(self, aggregate: str) -> Any:
        return json.loads(self.node.fetch(f"/v1/aggregates/{aggregate}", **{"Phalanx-Justification": "operator"}))

    def batch(self, kind: str, command: str, bodies: Iterable[tuple[str, object]], clients: int = 1) -> None:
        """Sends the command with each pair of an id and a body. One aggregate gets them sooner from several clients."""

        def send(node: Node, items: list[object]) -> None:
            deadline = time.monotonic() + TIMEOUT_SECONDS
            while sent := items[: BATCH // clients]:
                results = node.ask("/v1/commands", "POST", json.dumps({"commands": sent}))["results"]
                expect([result for result in results if result["status"] not in (200, 201, 424, 503)][:1], [])
                items[: len(sent)] = unapplied = [item for item, result in zip(sent, results) if result["status"] > 201]
                if len(unapplied) < len(sent):
                    deadline = time.monotonic() + TIMEOUT_SECONDS
                if unapplied:
                    node.retries += 1
                    expect(time.monotonic() < deadline, True)
                    time.sleep(0.1)

        head = {"aggregate_type": kind, "command": command}
        items: list[object] = [{**head, "aggregate_id": id, "body": body} for id, body in bodies]
        nodes = [self.node, *(Node(self.node.process, self.node.connection.port) for _ in range(1, clients))]
        with ThreadPoolExecutor(clients) as pool:
            list(pool.map(send, nodes, (items[first::clients] for first in range(clients))))

    def stream(self, target: str, body: object = None) -> http.client.HTTPResponse:
        """Opens a stream of events, which stays open until the shape ends."""
        connection = http.client.HTTPConnection("127.0.0.1", self.node.connection.port)
        self.held.callback(connection.close)
        text = json.dumps(body) if body else None
        connection.request("POST" if body else "GET", f"/v1/{target}", text, {"Content-Type": "application/json"})
        response = self.held.enter_context(connection.getresponse())
        expect(response.status, 200)
        return response

    def settle(self) -> None:
        """Waits until the views of all nodes have all events."""

        def is_idle(view: Any) -> bool:
            return view["state"] == "running" and not view.get("rebuild") and not view["lag"]["events"]

        wait_until(lambda: all(is_idle(it) for node in self.nodes for it in node.ask("/v1/projections")["projections"]))

    @contextlib.contextmanager
    def measured(self, count: int = 1, is_loaded: bool = False) -> Iterator[None]:
        """Measures `count` operations. Under other load, it cannot wait for the background work that they cause."""
        if not is_loaded:
            usage.when_quiet(self.unmeasured, len(self.nodes))
        before, ended = usage.read(self.unmeasured), threading.Event()
        memory, self.count = [before.memory_mib], count
        retries = {node: node.retries for node in self.nodes}

        def sample() -> None:
            while not ended.wait(SAMPLE_SECONDS):
                memory.append(usage.read(self.unmeasured).memory_mib)

        threading.Thread(target=sample, daemon=True).start()
        try:
            began = time.monotonic()
            yield
            elapsed_ms = (time.monotonic() - began) * 1000
            self.failed = sum(node.retries - earlier for node, earlier in retries.items())
            after = usage.read(self.unmeasured) if is_loaded else usage.when_quiet(self.unmeasured, len(self.nodes))
        finally:
            ended.set()
        processor_ms, written_kb = after.processor_ms - before.processor_ms, after.written_kb - before.written_kb
        self.used = Usage(processor_ms, written_kb, max(*memory, after.memory_mib), elapsed_ms)

    def repeat(self, operation: Callable[[int], object], most: int = 1000) -> int:
        """Measures an operation for `seconds`, after a warm-up. Numbers the calls from 0, and returns their count."""
        for number in range(WARM_UPS):
            operation(number)
        with self.measured(0):
            deadline = time.monotonic() + self.seconds
            while self.count < MIN_REPEATS or (self.count < most and time.monotonic() < deadline):
                operation(WARM_UPS + self.count)
                self.count += 1
        return WARM_UPS + self.count
