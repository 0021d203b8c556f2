"""Measures queries of a view against a node's binary, on Linux: see docs/projections/reports.md."""

import argparse
import contextlib
import http.client
import json
import os
import re
import socket
import sqlite3
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

ROWS_PER_EVENT = 100
DAY_MS = 86_400_000
# The rows cover 300 days from 2026-01-01, so April has a tenth of them.
START_MS = 1_767_225_600_000
APRIL_MS = (START_MS + 90 * DAY_MS, START_MS + 120 * DAY_MS)
APRIL = ("2026-04-01T00:00:00Z", "2026-05-01T00:00:00Z")
MODULE = """
const schema = {type: "object", properties: {first: {type: "integer"}}, required: ["first"]};
function Filled({first}, _meta, rows) {
  for (let n = first; n < first + ROWS_PER_EVENT; n++) {
    const id = String(n).padStart(9, "0"), paid_at = START_MS + Math.floor(n * STEP_MS);
    rows.put({id, owner: `owner ${n % 1000}`, currency: "EUR", status: "paid", cents: n % 9973, paid_at});
  }
}
export default {
  api: 3,
  aggregates: {filler: {
    initial: {},
    commands: {Fill: {schema, decide: (_state, data) => [{type: "Filled", data}]}},
    events: {Filled: {schema, evolve: (state) => state}},
  }},
  views: {sales: {
    key: "id",
    columns: {id: "text", owner: "text", currency: "text", status: "text", cents: "integer", paid_at: "time"},
    indexes: [["paid_at"]],
    on: {filler: {Filled}},
  }},
};
"""


class Failure(SystemExit):
    """The node has not done what was asked. Unless it is caught, this ends the script with its message."""


class Node:
    def __init__(self, process: subprocess.Popen[bytes], port: int) -> None:
        self.process = process
        self.headers: dict[str, str] = {}
        self.connection = http.client.HTTPConnection("127.0.0.1", port)
        self.retry_seconds = 1800
        self.retries = 0

    def fetch(self, target: str, method: str = "GET", body: str | None = None, **headers: str) -> bytes:
        """Sends a request and returns its reply's body. Retries while the node is starting or the view lags."""
        deadline = time.monotonic() + self.retry_seconds
        content = b"no answer"
        while self.process.poll() is None and time.monotonic() < deadline:
            with contextlib.suppress(ConnectionError):
                self.connection.request(method, target, body, self.headers | headers)
                response = self.connection.getresponse()
                content = response.read()
                if response.status < 300:
                    return content
                if response.status not in (503, 504):
                    break
            self.retries += 1
            self.connection.close()
            time.sleep(0.1)
        raise Failure(f"{target}: {content.decode()}")

    def ask(self, target: str, method: str = "GET", body: str | None = None, media: str = "application/json") -> Any:
        return json.loads(self.fetch(target, method, body, **({"Content-Type": media} if body else {})) or "null")

    def processor_us(self) -> float:
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) * 1e6 / os.sysconf("SC_CLK_TCK")


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def configure(store: str, directory: Path, port: int, settings: Mapping[str, str]) -> Path:
    """Writes a node's settings file. The values of `settings` are TOML, and replace those below."""
    defaults = {
        "node.data_dir": f'"{directory}/data"',
        "http.listen": f'"127.0.0.1:{port}"',
        "cluster.listen": f'"127.0.0.1:{free_port()}"',
        "projections.store": f'"{store}"',
        "log.level": '"error"',
        "cluster.shards": "8",
        "modules.samples": "true",
    }
    config = directory / "node.toml"
    config.write_text("".join(f"{key} = {value}\n" for key, value in {**defaults, **settings}.items()))
    return config


@contextlib.contextmanager
def running(binary: str, store: str, directory: Path, settings: Mapping[str, str] = {}) -> Iterator[Node]:
    port = free_port()
    config = configure(store, directory, port, settings)
    with subprocess.Popen([binary, "serve", "--config", config]) as process:
        try:
            yield Node(process, port)
        finally:
            process.terminate()
            process.wait()  # After Ctrl-C, `Popen` would not wait.


def fill(node: Node, rows: int) -> None:
    constants = f"const ROWS_PER_EVENT = {ROWS_PER_EVENT}, START_MS = {START_MS}, STEP_MS = {300 * DAY_MS / rows};"
    node.ask("/v1/modules/sales", "PUT", constants + MODULE, "text/javascript")
    for first in range(0, rows, ROWS_PER_EVENT):
        reply = node.ask("/v1/aggregates/filler/f/commands/Fill", "POST", json.dumps({"first": first}))
    node.ask(f"/v1/views/sales?after={reply['position']}")


def median_ms(run: Callable[[], object], rounds: int) -> float:
    times: list[float] = []
    for _ in range(rounds):
        began = time.perf_counter()
        run()
        times.append((time.perf_counter() - began) * 1000)
    return statistics.median(times)


def sql_ms(store: str, directory: Path, zone: str, rounds: int) -> float:
    text = "SELECT {}, count(*), sum(cents) FROM {} WHERE paid_at >= {!r} AND paid_at < {!r} GROUP BY 1 ORDER BY 1"
    if store == "sqlite":
        # SQLite has no time zones, so ignore `zone` and group by UTC day with a plain integer division.
        text = text.format(f"paid_at / {DAY_MS * 1000}", "sales", *(ms * 1000 for ms in APRIL_MS))
        with contextlib.closing(sqlite3.connect(f"file:{directory}/data/views.sqlite?mode=ro", uri=True)) as file:
            return median_ms(lambda: file.execute(text).fetchall(), rounds)
    text = text.format("date_trunc('day', paid_at)", "phalanx.sales", *APRIL)
    script = f"ANALYZE; SET timezone = '{zone}';\n\\timing on\n" + f"{text};\n" * rounds
    output = subprocess.check_output(["psql", "-X", "-v", "ON_ERROR_STOP=1", store], input=script, text=True)
    return statistics.median(float(ms) for ms in re.findall(r"Time: ([0-9.]+) ms", output))


def measure_groups(node: Node, store: str, directory: Path, zone: str, rounds: int) -> None:
    target = f"/v1/views/sales?paid_at[gte]={APRIL[0]}&paid_at[lt]={APRIL[1]}"
    target += f"&group[by]=paid_at:day&group[select]=count,sum:cents&group[zone]={zone}"
    direct = sql_ms(store, directory, zone, rounds)
    rows = sum(group["count"] for group in node.ask(target)["groups"])
    served = median_ms(lambda: node.ask(target), rounds)
    print(f"{rows} rows grouped by day in {zone}: {served:.1f} ms, {served / direct:.2f}x raw SQL ({direct:.1f} ms)")


def measure_pages(node: Node, rows: int, requests: int, clients: int) -> None:
    costs: list[float] = []
    connections = [http.client.HTTPConnection("127.0.0.1", node.connection.port) for _ in range(clients)]
    for name, query in [("a row", "/"), ("a page of 1", "?limit=1&id[gte]="), ("a page of 20", "?limit=20&id[gte]=")]:
        before = node.processor_us()
        for first in range(0, requests, clients):
            batch = connections[: requests - first]
            for n, connection in enumerate(batch, first):
                connection.request("GET", f"/v1/views/sales{query}{n * 7919 % (rows - 20):09}")
            for connection in batch:
                response = connection.getresponse()
                content = response.read()
                if response.status != 200:
                    raise SystemExit(f"{name}: {content.decode()}")
        costs.append((node.processor_us() - before) / requests)
        print(f"{name}, {clients} at a time: {costs[-1]:.0f} µs of node CPU, {costs[-1] / costs[0]:.2f}x a key lookup")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--store", default="sqlite", help="sqlite, or an empty PostgreSQL database's URL (needs psql)")
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=15, help="runs per grouping; 0 for none")
    parser.add_argument("--requests", type=int, default=20_000, help="requests per kind of page; 0 for none")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name, running(options.binary, options.store, Path(name)) as node:
        fill(node, options.rows)
        if options.rounds:
            for zone in ["UTC", "Europe/Berlin", "Asia/Kolkata"]:
                measure_groups(node, options.store, Path(name), zone, options.rounds)
        if options.requests:
            for clients in [1, 16]:
                measure_pages(node, options.rows, options.requests, clients)


if __name__ == "__main__":
    main()
