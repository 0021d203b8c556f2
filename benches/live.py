"""Measures live queries against a node's binary, on Linux: see docs/projections/live.md."""

import argparse
import contextlib
import json
import os
import resource
import socket
import statistics
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from queries import Node, running

SUBSCRIBERS = 1000
IDLE_SECONDS = 10


def read_until(stream: socket.socket, text: str) -> None:
    received = b""
    while text.encode() not in received:
        piece = stream.recv(65536)
        if not piece:
            raise SystemExit(f"a stream ended: {received[-500:]!r}")
        received += piece


@contextlib.contextmanager
def subscribed(node: Node, count: int) -> Iterator[list[socket.socket]]:
    """Opens one live query per account, each on its own connection. The kernel buffers unread messages."""
    with contextlib.ExitStack() as stack:
        streams: list[socket.socket] = []
        for account in range(count):
            stream = stack.enter_context(socket.create_connection(("127.0.0.1", node.connection.port), timeout=60))
            body = json.dumps({"queries": {"row": f"/v1/views/accounts/a-{account}"}})
            head = f"Host: 127.0.0.1\r\nContent-Type: application/json\r\nContent-Length: {len(body)}"
            stream.sendall(f"POST /v1/live HTTP/1.1\r\n{head}\r\n\r\n{body}".encode())
            read_until(stream, '"cursor"')
            streams.append(stream)
        yield streams


def deposit(node: Node, account: int) -> int:
    reply = node.ask(f"/v1/aggregates/account/a-{account}/commands/Deposit", "POST", '{"amount_cents": 1}')
    return int(reply["sequence_number"])


def write_cost(node: Node, writes: int) -> tuple[float, float]:
    """Wall-clock and node CPU microseconds per write, with one client."""
    began, used = time.perf_counter(), node.processor_us()
    for write in range(writes):
        if write % SUBSCRIBERS == 0:
            # Read the view now and then, because a view without readers is updated in larger batches.
            node.ask("/v1/views/accounts/a-0")
        deposit(node, write % SUBSCRIBERS)
    elapsed = time.perf_counter() - began
    time.sleep(0.2)
    return elapsed * 1e6 / writes, (node.processor_us() - used) / writes


def delay_ms(node: Node, account: int, stream: socket.socket) -> float:
    began = time.perf_counter()
    read_until(stream, f'"sequence_number":{deposit(node, account)},')
    return (time.perf_counter() - began) * 1000


def resident_mib(node: Node) -> float:
    pages = int(Path(f"/proc/{node.process.pid}/statm").read_text().split()[1])
    return pages * resource.getpagesize() / 2**20


def measure_writes(node: Node, rounds: int, writes: int) -> None:
    delays: list[float] = []
    for _ in range(rounds):
        alone = write_cost(node, writes)
        with subscribed(node, SUBSCRIBERS) as streams:
            followed = write_cost(node, writes)
            delays += [delay_ms(node, account, streams[account]) for account in range(100)]
        for name, before, after in zip(("elapsed", "processor"), alone, followed):
            print(f"{name} time per write: {before:.0f} us, {after:.0f} us with live queries ({after / before:.2f}x)")
        time.sleep(1)
    percentiles = statistics.quantiles(delays, n=100)
    print(f"command to result: median {percentiles[49]:.1f} ms, p99 {percentiles[98]:.1f} ms")


def measure_idle(node: Node, count: int) -> None:
    before = resident_mib(node)
    with subscribed(node, count):
        used = node.processor_us()
        time.sleep(IDLE_SECONDS)
        cores = (node.processor_us() - used) / IDLE_SECONDS / 1e6
        print(f"{count} idle streams: {resident_mib(node):.0f} MiB resident ({before:.0f} before), {cores:.2f} cores")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--store", default="sqlite")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--writes", type=int, default=3000)
    parser.add_argument("--idle", type=int, default=10_000)
    options = parser.parse_args()
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    for limit in ("CONNECTIONS", "EVENT_STREAMS"):
        os.environ[f"PHALANX__HTTP__MAX_{limit}"] = str(options.idle + 2 * SUBSCRIBERS)
    with tempfile.TemporaryDirectory() as directory, running(options.binary, options.store, Path(directory)) as node:
        body = json.dumps({"owner": "ada", "currency": "EUR"})
        for account in range(max(options.idle, SUBSCRIBERS)):
            node.ask(f"/v1/aggregates/account/a-{account}/commands/OpenAccount", "POST", body)
        measure_writes(node, options.rounds, options.writes)
        measure_idle(node, options.idle)


if __name__ == "__main__":
    main()
