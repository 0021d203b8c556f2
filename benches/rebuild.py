"""Times rebuilds and a purge after deposits that are scattered over all accounts, on Linux: see benches/README.md."""

import argparse
import os
import random
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from queries import Node, running
from sizing import VIEWS, account_id, peak_mib, purge, wait_until


def history(accounts: int, events: int) -> Iterator[str]:
    """Yields the events to import as JSON lines. Each round adds one event to every account, in shuffled order."""
    random.seed(1)
    ids = [account_id(number) for number in range(accounts)]
    for event in range(events // accounts):
        random.shuffle(ids)
        for name in ids:
            if event == 0:
                kind, data = "AccountOpened", '{"owner":"ada","currency":"EUR"}'
            else:
                kind, data = "MoneyDeposited", f'{{"amount_cents":{random.getrandbits(14) + 1}}}'
            yield f'{{"specversion":"1.0","source":"/account/{name}","type":"{kind}","data":{data}}}\n'


def import_events(binary: str, data: Path, events: Iterator[str]) -> None:
    command = [binary, "import", "--data-dir", str(data), "-"]
    variables = {"PHALANX__CLUSTER__SHARDS": "8"} | os.environ
    with subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, text=True) as process:
        assert process.stdin
        process.stdin.writelines(events)
    if process.returncode:
        raise SystemExit("the import has failed")


def settle(node: Node) -> None:
    def is_idle(view: str) -> bool:
        status = node.ask(f"/v1/projections/{view}")
        return status["state"] == "running" and not status.get("rebuild") and not status["lag"]["events"]

    wait_until(lambda: all(is_idle(view) for view in VIEWS))


def rebuild(node: Node, *views: str) -> None:
    for view in views:
        node.ask(f"/v1/projections/{view}/rebuild", "POST")


def main() -> None:
    steps: dict[str, Callable[[Node], None]] = {
        "fill": settle,
        "rebuild": lambda node: rebuild(node, "accounts"),
        "both": lambda node: rebuild(node, *VIEWS),
        "purge": lambda node: purge(node, options.accounts),
    }
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path, help="data directory; a later run can reuse it for further steps")
    parser.add_argument("--binary", default=os.environ.get("PHALANX_BINARY", "target/release/phalanx"))
    parser.add_argument("--store", default="sqlite", help="sqlite, or the URL of a PostgreSQL database")
    parser.add_argument("--accounts", type=int, default=1_000_000, help="at least 1000")
    parser.add_argument("--events", type=int, default=10_000_000, help="at least two for each account")
    parser.add_argument("--steps", nargs="*", choices=steps, default=list(steps))
    options: argparse.Namespace = parser.parse_args()
    directory: Path = options.directory.resolve()
    directory.mkdir(exist_ok=True)
    if not (directory / "data").exists():
        import_events(options.binary, directory / "data", history(options.accounts, options.events))
    for name in options.steps:
        with running(options.binary, options.store, directory) as node:
            node.ask("/readyz")
            if name != "fill":
                # Wait for the startup checks, and for any rebuild caused by an upgrade, so that they are not timed.
                settle(node)
            began, before_us = time.monotonic(), node.processor_us()
            steps[name](node)
            settle(node)
            seconds, used = time.monotonic() - began, (node.processor_us() - before_us) / 1e6
            print(f"{name}: {seconds:.0f} s, {used:.0f} s of processor time, at most {peak_mib(node)} MiB", flush=True)


if __name__ == "__main__":
    main()
