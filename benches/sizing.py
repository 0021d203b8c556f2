"""Fills one node with many events, and measures what grows with them, on Linux: see docs/sizing.md."""

import argparse
import collections
import json
import os
import random
import statistics
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from queries import Node, running

EVENTS_PER_ACCOUNT = 100
# The number of accounts that are filled at a time. Once each has all of its events, the next group is opened.
ACTIVE = 10_000
BATCH = 1000
CLIENTS = 5
ERASED = 1000
VIEWS = ("accounts", "account_totals")
STEP_SECONDS = 6 * 3600


def account_id(number: int) -> str:
    """Returns a random-looking id, so that new index entries land between existing ones."""
    return f"a-{number * 0x9E3779B97F4B % 2**48:012x}"


def account(number: int) -> str:
    return f"/v1/aggregates/account/{account_id(number)}"


def send_batch(node: Node, ids: list[str], command: str, body: Callable[[], str]) -> None:
    head = f'"aggregate_type":"account","command":"{command}"'
    while ids:
        items = ",".join(f'{{{head},"aggregate_id":"{name}","body":{body()}}}' for name in ids)
        results = node.ask("/v1/commands", "POST", f'{{"commands":[{items}]}}')["results"]
        if failure := next((it for it in results if it["status"] not in (200, 201, 503)), None):
            raise SystemExit(f"{command}: {failure}")
        ids = [name for name, result in zip(ids, results) if result["status"] == 503]


def fill_accounts(node: Node, numbers: range) -> None:
    client = Node(node.process, node.connection.port)
    ids = [account_id(number) for number in numbers]
    for event in range(EVENTS_PER_ACCOUNT):
        random.shuffle(ids)
        for first in range(0, len(ids), BATCH):
            batch = ids[first : first + BATCH]
            if event == 0:
                send_batch(client, batch, "OpenAccount", lambda: '{"owner":"ada","currency":"EUR"}')
            else:
                send_batch(client, batch, "Deposit", lambda: f'{{"amount_cents":{random.getrandbits(14) + 1}}}')
    client.connection.close()


def processor_us(node: Node) -> collections.Counter[str]:
    """CPU time of the node, and of RocksDB's flushes and compactions."""
    used = collections.Counter(node=int(node.processor_us()))
    for task in Path(f"/proc/{node.process.pid}/task").iterdir():
        try:
            if (task / "comm").read_text().startswith("rocksdb:"):
                used["rocksdb"] += int((task / "schedstat").read_text().split()[0]) // 1000
        except FileNotFoundError, ProcessLookupError:
            continue
    return used


def fill(node: Node, accounts: int) -> None:
    for view in VIEWS:
        node.ask(f"/v1/projections/{view}/pause", "POST")
    with ThreadPoolExecutor(CLIENTS) as pool:
        for first in range(0, accounts, ACTIVE):
            before, end = processor_us(node), first + ACTIVE
            for done in [pool.submit(fill_accounts, node, range(first + at, end, CLIENTS)) for at in range(CLIENTS)]:
                done.result()
            each = {name: (us - before[name]) / ACTIVE / EVENTS_PER_ACCOUNT for name, us in processor_us(node).items()}
            print(
                f"{end * EVENTS_PER_ACCOUNT} events: {each['node']:.1f} us each, {each['rocksdb']:.1f} in RocksDB's threads"
            )


def wait_until(is_done: Callable[[], bool]) -> None:
    deadline = time.monotonic() + STEP_SECONDS
    while not is_done():
        if time.monotonic() > deadline:
            raise SystemExit("the step timed out")
        time.sleep(1)


def rebuild(node: Node, _accounts: int) -> None:
    """Resumes the views. They were paused before the first event, so they must process the whole log."""
    for view in VIEWS:
        node.ask(f"/v1/projections/{view}/resume", "POST")
    wait_until(lambda: all(node.ask(f"/v1/projections/{view}")["lag"]["events"] == 0 for view in VIEWS))
    print(node.ask("/v1/views/account_totals/EUR"))


def commands(node: Node, accounts: int) -> None:
    times: list[float] = []
    for number in random.sample(range(accounts), 101):
        began = time.perf_counter()
        node.ask(f"{account(number)}/commands/Deposit", "POST", '{"amount_cents": 1}')
        times.append((time.perf_counter() - began) * 1000)
    print(f"first command: {times[0]:.0f} ms; median for other cold accounts: {statistics.median(times[1:]):.0f} ms")


def purge(node: Node, accounts: int) -> None:
    for number in range(0, accounts, accounts // ERASED):
        cents = node.ask(f"/v1/views/accounts/{account_id(number)}")["balance_cents"]
        node.ask(f"{account(number)}/commands/Withdraw", "POST", json.dumps({"amount_cents": cents}))
        node.ask(f"{account(number)}/commands/CloseAccount", "POST", "{}")
        node.ask(f"{account(number)}/erase", "POST")
    node.ask("/v1/erasures/purge", "POST")
    wait_until(
        lambda: node.ask(f"{account(0)}/erasure")["state"] == "purged" and not node.ask("/v1/erasures")["waiting_for"]
    )


def files(path: Path) -> list[Path]:
    return [file for file in (path, *path.rglob("*")) if file.is_file()]


def evict_from_page_cache(directory: Path) -> None:
    for path in files(directory):
        with path.open("rb") as file:
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def peak_mib(node: Node) -> int:
    return int(Path(f"/proc/{node.process.pid}/status").read_text().split("VmHWM:")[1].split()[0]) >> 10


def main() -> None:
    steps: dict[str, Callable[[Node, int], None]] = {
        "fill": fill,
        "rebuild": rebuild,
        "commands": commands,
        "purge": purge,
    }
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("directory", type=Path, help="data directory; a later run can reuse it for further steps")
    parser.add_argument("--millions", type=int, default=100, help="millions of events")
    parser.add_argument("--steps", nargs="+", choices=steps, default=list(steps))
    options = parser.parse_args()
    directory: Path = options.directory.resolve()
    directory.mkdir(exist_ok=True)
    for name in options.steps:
        evict_from_page_cache(directory)
        began = time.monotonic()
        with running(options.binary, "sqlite", directory) as node:
            node.ask("/readyz")
            ready = time.monotonic()
            print(f"== {name}: ready after {ready - began:.1f} s, peak memory {peak_mib(node)} MiB")
            steps[name](node, options.millions * 1_000_000 // EVENTS_PER_ACCOUNT)
            print(f"{time.monotonic() - ready:.0f} s, peak memory {peak_mib(node)} MiB")
        for path in sorted((directory / "data").iterdir()):
            if megabytes := sum(file.stat().st_size for file in files(path)) // 10**6:
                print(f"{path.name}: {megabytes} MB")


if __name__ == "__main__":
    main()
