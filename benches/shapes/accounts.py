"""Many small aggregates, and one with a long history. The samples in Rust and a module serve the same requests."""

import hashlib
import json

from . import tools
from .run import CLUSTER, MODULE, POSTGRES, RUST, Run, expect, module, read_until, wait_until
from .shape import CONSTANT, LINEAR, fixture

FUNDS = 1_000_000
EVERYWHERE = [RUST, MODULE, POSTGRES, CLUSTER]


def account(number: int) -> str:
    """Spreads the accounts over partitions, in which the numbers 2n and 2n + 1 meet."""
    return f"p{number // 2 % 64}!a{number}"


def open_bank(run: Run) -> None:
    """Opens `size` accounts, each with a deposit."""
    if run.variant != RUST:
        run.deploy("bank", module("bank"))
    run.batch("account", "OpenAccount", ((account(n), {"owner": f"u{n}", "currency": "EUR"}) for n in range(run.size)))
    run.batch("account", "Deposit", ((account(n), {"amount_cents": FUNDS}) for n in range(run.size)))
    run.settle()


def balance(run: Run, number: int) -> int:
    return int(run.state(f"account/{account(number)}")["state"]["balance_cents"])


def subscribe(run: Run, name: str, *options: str) -> None:
    run.cli("subscriptions", "create", name, "--publication", "payments", "--start", "start", *options)


@fixture(2000, "accounts", on=[RUST, MODULE])
def accounts(run: Run) -> None:
    run.size = max(run.size, 2)
    open_bank(run)


# The shapes that count all events come before those that add some.
@accounts.shape(LINEAR, on=[RUST, MODULE, CLUSTER])
def event_stream(run: Run) -> None:
    with run.measured():
        read_until(run.stream("events?after=start"), '"specversion"', times=2 * run.size)


@accounts.shape(LINEAR, on=[RUST, MODULE, CLUSTER])
def pull(run: Run) -> None:
    ids: set[str] = set()
    with run.measured():
        subscribe(run, "worker")
        while len(ids) < run.size:
            pulled = run.post("subscriptions/worker/pull?wait=5s")
            ids |= {event["id"] for event in pulled["events"]}
            run.post("subscriptions/worker/ack", {"ack_token": pulled["ack_token"]})
    run.cli("subscriptions", "delete", "worker")


@accounts.shape(CONSTANT)
def list_ids(run: Run) -> None:
    run.repeat(lambda _: expect(len(run.get("aggregates/account?limit=2")["aggregates"]), 2))


@accounts.shape(CONSTANT)
def search_events(run: Run) -> None:
    run.repeat(lambda _: expect(bool(run.get("events/search?event_type=MoneyDeposited&limit=2")["events"]), True))


@accounts.shape(CONSTANT, on=[RUST, MODULE, CLUSTER])
def read(run: Run) -> None:
    run.repeat(lambda number: expect(balance(run, number * 7919 % run.size), FUNDS))


@accounts.shape(CONSTANT, on=EVERYWHERE)
def write_and_read_view(run: Run) -> None:
    def write(number: int) -> None:
        id = account(number * 7919 % run.size)
        reply = run.send(f"account/{id}", "Deposit?state=true", amount_cents=1)
        row = run.get(f"views/accounts/{id}?after={reply['position']}&wait=10s")
        expect(row["balance_cents"], reply["state"]["balance_cents"])

    run.repeat(write)


@accounts.shape(CONSTANT, on=[RUST, MODULE, CLUSTER])
def command_and_retry(run: Run) -> None:
    def send_twice(number: int) -> None:
        headers = {"Content-Type": "application/json", "Idempotency-Key": f"k{number}"}
        target = f"/v1/aggregates/account/{account(0)}/commands/Deposit"
        expect(*(run.node.fetch(target, "POST", '{"amount_cents": 1}', **headers) for _ in range(2)))

    before = balance(run, 0)
    expect(run.repeat(send_twice), balance(run, 0) - before)


@accounts.shape(LINEAR, on=EVERYWHERE)
def batches(run: Run) -> None:
    before = balance(run, run.size - 1)
    with run.measured():
        run.batch("account", "Deposit", ((account(number), {"amount_cents": 1}) for number in range(run.size)))
        run.settle()
    expect(run.get(f"views/accounts/{account(run.size - 1)}")["balance_cents"], before + 1)


@accounts.shape(CONSTANT)
def batch_of_100_to_one(run: Run) -> None:
    before, bodies = balance(run, 0), [(account(0), {"amount_cents": 1})] * 100
    expect(100 * run.repeat(lambda _: run.batch("account", "Deposit", bodies)), balance(run, 0) - before)


@accounts.shape(CONSTANT, on=[RUST, MODULE, CLUSTER])
def transaction(run: Run) -> None:
    before, body = balance(run, 1), {"from": account(0), "to": account(1), "amount_cents": 1}
    expect(run.repeat(lambda _: run.post("transactions/MoveMoney", body)), balance(run, 1) - before)


@accounts.shape(CONSTANT, on=[RUST, MODULE, CLUSTER])
def saga(run: Run) -> None:
    before, body = balance(run, 1), {"from": account(0), "to": account(1), "amount_cents": 1}
    expect(run.repeat(lambda n: run.send(f"transfer/t{n}", "StartTransfer?wait=5s", **body)), balance(run, 1) - before)


@accounts.shape(LINEAR)
def schedules(run: Run) -> None:
    before, count = balance(run, 0), run.size // 50 + 1
    with run.measured():
        for _ in range(count):
            run.send(f"account/{account(0)}", "Deposit?delay=100ms", amount_cents=1)
        wait_until(lambda: balance(run, 0) == before + count)


@accounts.shape(CONSTANT)
def inbox(run: Run) -> None:
    before, data = balance(run, 0), {"account": account(0), "amount_cents": 1}
    event = {"specversion": "1.0", "source": "/bank", "type": "payment.received", "data": data}
    expect(run.repeat(lambda number: run.post("inbox/payments", event | {"id": str(number)})), balance(run, 0) - before)


@fixture(500, "messages")
def messages(run: Run) -> None:
    open_bank(run)


@messages.shape(LINEAR, on=[RUST, MODULE])
def webhook(run: Run) -> None:
    url, bodies = run.held.enter_context(tools.receiver())
    (secret := run.directory / "secret").write_text(f"whsec_{'A' * 44}")
    run.start({"sinks.hook": f"{{kind = 'webhook', url = '{url}', secret_files = ['{secret}']}}"})
    with run.measured():
        subscribe(run, "hook", "--sink", "hook")
        wait_until(lambda: len(bodies) == run.size)


@messages.shape(LINEAR)
def calls(run: Run) -> None:
    url, bodies = run.held.enter_context(tools.receiver())
    run.start({"endpoints.receiver.url": f"'{url}'"})
    with run.measured():
        run.batch("counter", "Charge", ((f"c{number}", {}) for number in range(run.size)))
        wait_until(lambda: len(bodies) == run.size and run.state(f"counter/c{run.size - 1}")["state"]["count"])


@messages.shape(LINEAR)
def nats_sink_and_source(run: Run) -> None:
    broker = f"kind = 'nats', servers = ['{run.servers.enter_context(tools.jetstream(run.directory))}']"
    source = f"{{{broker}, stream = 'events', inbox = 'tally'}}"
    run.start({"sinks.bus": f"{{{broker}, subject = 'events'}}", "sources.bus": source})
    run.send("counter/tally", "Count")
    with run.measured():
        subscribe(run, "bus", "--sink", "bus")
        wait_until(lambda: run.state("counter/tally")["state"]["count"] == run.size + 1)


@messages.shape(CONSTANT, on=[RUST])
def token_and_row_filter(run: Run) -> None:
    """The policy has a token for each account. Later shapes would need one too, so this is the last."""
    hashes = (hashlib.sha256(f"token{number}".encode()).hexdigest() for number in range(run.size))
    tokens = (f"[[tokens]]\nname = 'u{n}'\nsha256 = '{hash}'\nroles = ['user']\n" for n, hash in enumerate(hashes))
    policy = run.directory / "policy.toml"
    policy.write_text("[roles.user]\nallow = ['view:accounts?owner={subject}']\n" + "".join(tokens))
    run.start({"auth.policy_file": json.dumps(str(policy))})
    run.node.headers["Authorization"] = f"Bearer token{run.size - 1}"
    run.repeat(lambda _: expect(len(run.get("views/accounts?sort=-balance_cents")["rows"]), 1))


@fixture(10_000, "events", on=[RUST, MODULE])
def history(run: Run) -> None:
    if run.variant != RUST:
        run.deploy("bank", module("bank"))
    run.send("account/a", "OpenAccount", owner="ada", currency="EUR")
    run.batch("account", "Deposit", [("a", {"amount_cents": 1})] * run.size, clients=32)
    run.settle()


@history.shape(CONSTANT)
def past_state(run: Run) -> None:
    def ask(number: int) -> None:
        deposits = number * 7919 % run.size
        expect(run.get(f"aggregates/account/a?at_sequence={deposits + 1}")["state"]["balance_cents"], deposits)

    run.repeat(ask)


@history.shape(CONSTANT)
def last_events(run: Run) -> None:
    run.repeat(lambda _: expect(run.cli("entity", "history", "account/a", "--from", run.size + 1).count("Money"), 1))


@history.shape(LINEAR, memory=CONSTANT)
def what_if(run: Run) -> None:
    inserted = {"after_sequence": 1, "type": "MoneyDeposited", "data": {"amount_cents": 1}}
    with run.measured():
        answer = run.post("aggregates/account/a/what-if", {"insert": [inserted]})
    expect(answer["hypothetical"]["balance_cents"], run.size + 1)


@history.shape(CONSTANT)
def cold_read(run: Run) -> None:
    run.start()
    with run.measured():
        expect(run.state("account/a")["state"]["balance_cents"], run.size)


@history.shape(LINEAR, on=[MODULE])
def refold(run: Run) -> None:
    with run.measured():
        run.deploy("bank", module("bank", stateVersion=2))
        expect(run.state("account/a")["state"]["balance_cents"], run.size)
        run.settle()


FIXTURES = [accounts, messages, history]
