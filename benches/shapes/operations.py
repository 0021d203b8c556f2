"""What an operator does with the command line."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

from queries import configure, free_port

from .accounts import FUNDS, account, balance, open_bank
from .run import CLUSTER, MODULE, RUST, Run, expect, module, wait_until
from .shape import CONSTANT, LINEAR, fixture


@fixture(2000, "accounts", on=[RUST, MODULE])
def operations(run: Run) -> None:
    open_bank(run)


@contextlib.contextmanager
def new_node(run: Run, name: str) -> Iterator[Path]:
    """Gives the settings file of an empty node, which must then get all accounts."""
    (run.directory / name).mkdir()
    settings = run.settings | {"backup.url": "''"}
    yield configure(run.store, run.directory / name, free_port(), settings)
    node = run.launch(name, settings, until=run.held)
    expect(len(node.ask(f"/v1/aggregates/account/{account(run.size - 1)}/events")), 2)


def back_up(run: Run, point: str) -> str:
    url = f"file://{run.directory}/backup"
    if "backup.url" not in run.settings:
        run.start({"backup.url": f"'{url}'"})
    run.cli("backup", "point", point)
    return url


@operations.shape(CONSTANT, on=[RUST, MODULE, CLUSTER])
def doctor(run: Run) -> None:
    run.repeat(lambda _: json.loads(run.cli("doctor", "--json", exit_codes=(0, 3)))["findings"])


@operations.shape(CONSTANT, on=[RUST, CLUSTER])
def metrics(run: Run) -> None:
    run.repeat(lambda _: expect(b"phalanx_" in run.node.fetch("/metrics"), True))


@operations.shape(LINEAR, on=[RUST, MODULE, CLUSTER], memory=CONSTANT)
def export(run: Run) -> None:
    with run.measured():
        expect(run.cli("export").count("\n"), 2 * run.size)


@operations.shape(LINEAR)
def import_events(run: Run) -> None:
    (events := run.directory / "events.ndjson").write_text(run.cli("export"))
    (source := run.directory / "bank.js").write_text(module("bank"))
    with new_node(run, "imported") as config, run.measured():
        run.cli("import", "--config", config, events, *([] if run.variant == RUST else ["--module", source]))


@operations.shape(LINEAR)
def verify(run: Run) -> None:
    run.processes.close()
    run.held.callback(run.start)
    with run.measured():
        report = run.cli("verify", "--data-dir", run.directory / "node-1/data", "--json")
    expect(json.loads(report)["events"], 2 * run.size)


@operations.shape(LINEAR)
def restart(run: Run) -> None:
    run.processes.close()
    with run.measured():
        run.start()
        expect(run.get(f"views/accounts/{account(0)}")["balance_cents"], FUNDS)


@operations.shape(LINEAR)
def backup(run: Run) -> None:
    run.processes.close()
    with run.measured():
        url = back_up(run, "first")
    run.cli("backup", "verify", "--from", url)


@operations.shape(LINEAR)
def restore(run: Run) -> None:
    url = back_up(run, "restored")
    with new_node(run, "restored") as config, run.measured():
        run.cli("restore", "--from", url, "--config", config)


@operations.shape(LINEAR, on=[MODULE, CLUSTER])
def deploy(run: Run) -> None:
    """The code is new but does the same, which the check in the background must find out."""
    (source := run.directory / "bank.js").write_text(module("bank") + "// edited")
    with run.measured():
        run.cli("deploy", source)
        wait_until(lambda: run.get("modules/bank")["check"]["state"] == "done")
    expect(balance(run, 0), FUNDS)


@operations.shape(LINEAR)
def purge(run: Run) -> None:
    run.send("account/gone", "OpenAccount", owner="ada", currency="EUR")
    run.send("account/gone", "CloseAccount")
    with run.measured():
        run.cli("erase", "account/gone")
        run.cli("purge", "--wait")
    expect(run.get("aggregates/account/gone/erasure")["state"], "purged")


@operations.shape(LINEAR)
def standby(run: Run) -> None:
    settings = {"standby.from": f"'{back_up(run, 'followed')}'", "backup.url": "''"}
    with run.measured():
        node = run.launch("standby", settings, until=run.held)
        wait_until(lambda: node.ask(f"/v1/views/accounts?id={account(run.size - 1)}&balance_cents={FUNDS}")["rows"])


@operations.shape(LINEAR, on=[CLUSTER])
def join(run: Run) -> None:
    run.addresses[4] = f'"{(address := f"127.0.0.1:{free_port()}")}"'
    with run.measured():
        node = run.launch("node-4", run.member(4) | {"cluster.bootstrap": "false"})
        run.cli("cluster", "join", "--id", 4, "--address", address)
        run.nodes.append(node)
        run.settle()
    expect(node.ask("/v1/views/accounts?group[select]=count")["groups"][0]["count"], run.size)


FIXTURES = [operations]
