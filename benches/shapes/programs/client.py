"""Does one task with the Python client, and prints whether its result is right. `client.mjs` has the same tasks."""

import itertools
import json
import sys

import phalanx_client

db, size = phalanx_client.connect(sys.argv[1]), int(sys.argv[2])
account, deposit, writes = db.aggregate("account", "p0!a0"), {"amount_cents": 1}, size // 10 + 1


def rows() -> bool:
    return sum(1 for _ in db.view("accounts").rows()) == size


def events() -> bool:
    with db.events(after="start") as stream:
        return len({message.data["id"] for message in itertools.islice(stream, 2 * size)}) == 2 * size


def worker() -> bool:
    ids: set[object] = set()

    def handle(event: dict[str, object]) -> None:
        ids.add(event["id"])
        if len(ids) == size:
            pulling.stop()

    pulling = db.worker("worker", handle)
    pulling.run()
    return len(ids) == size


def send() -> bool:
    return all(account.send("Deposit", deposit).ok for _ in range(writes))


def batch() -> bool:
    return all(each.ok for each in db.batch([phalanx_client.Command("account", "p0!a0", "Deposit", deposit)] * writes))


def watch() -> bool:
    with account.watch() as stream:
        first = next(stream).data["sequence_number"]
        return send() and any(message.data["sequence_number"] == first + writes for message in stream)


def live() -> bool:
    """The list has all accounts, up to the most that a page holds."""
    with db.view("accounts").live({"sort": "-balance_cents", "limit": min(size, 1000)}) as query:
        balances = (snapshot.result.rows[0]["balance_cents"] for snapshot in query if snapshot.result)
        first = next(balances)
        return send() and first + writes in balances


tasks = {task.__name__: task for task in (rows, events, worker, send, batch, watch, live)}
db.view("accounts").get("p0!a0")  # The first request loads code and connects.
print("ready", flush=True)
print(json.dumps(tasks[input()]()), flush=True)
sys.stdin.read()
