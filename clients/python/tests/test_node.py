"""What the conformance suite does not cover, against the `phalanx` program at `PHALANX_BINARY`."""

import os
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import time
import unittest
from importlib.util import find_spec
from pathlib import Path
from unittest import mock

import httpx

from phalanx_client import Command, Condition, NotAppliedError, PositionUnknownError, SequenceNumber, connect

PATIENCE_S = 90

JARS = """
const schema = { type: "object", properties: { cents: { type: "integer" } }, required: ["cents"] };
const row = ({ cents }) => { if (cents > 1000) throw new Error("too much"); return { cents }; };
export default {
  api: 3,
  aggregates: { jar: {
    initial: { cents: 0 },
    commands: { Fill: { schema, decide: (_state, data) => [{ type: "Filled", data }] } },
    events: { Filled: { schema, evolve: (_state, data) => data } },
  } },
  views: { jars: { from: "jar", key: "id", columns: { id: "text", cents: "integer" }, row } },
};"""

CLERKS = """
export default {
  api: 3,
  aggregates: { clerk: {
    unique: { badge: (_state, id) => id.toUpperCase() },
    commands: { Hire: { decide: () => [{ type: "Hired" }] } },
    events: { Hired: { evolve: (state) => state } },
  } },
};"""


def skip(what, why):
    print(f"\nSKIPPED: {what}: {why}", file=sys.stderr)
    raise unittest.SkipTest(why)


def until(probe):
    deadline = time.monotonic() + PATIENCE_S
    while not (found := probe()):
        if time.monotonic() > deadline:
            raise TimeoutError("the condition never held")
        time.sleep(0.05)
    return found


class WithNode(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        if not (binary := os.environ.get("PHALANX_BINARY")):
            skip("the Python client against a node", "PHALANX_BINARY is not set")
        patch = mock.patch.dict(os.environ, no_proxy="127.0.0.1")
        patch.start()
        cls.addClassCleanup(patch.stop)
        cls.folder = Path(tempfile.mkdtemp())
        cls.addClassCleanup(shutil.rmtree, cls.folder)
        settings = {
            "PHALANX__NODE__DATA_DIR": str(cls.folder / "data"),
            "PHALANX__HTTP__LISTEN": "127.0.0.1:0",
            "PHALANX__CLUSTER__LISTEN": "127.0.0.1:0",
            "PHALANX__CLUSTER__SHARDS": "2",
            "PHALANX__MODULES__SAMPLES": "true",
            "PHALANX__JOURNAL__RESERVE_FREE_BYTES": "0",
        }
        log = cls.folder / "log"
        with log.open("w") as output:
            node = subprocess.Popen([binary, "serve"], env=settings, stdout=output, stderr=output)
        cls.addClassCleanup(node.wait)
        cls.addClassCleanup(node.kill)
        cls.url = until(lambda: re.search(r"listening on (http://[0-9.:]+),", log.read_text()))[1]
        until(lambda: httpx.get(f"{cls.url}/readyz").is_success)

    def setUp(self):
        self.db = connect(self.url, max_backoff=0.05)
        self.addCleanup(self.db.close)

    def open(self, name, owner="ada"):
        account = self.db.aggregate("account", name)
        self.assertTrue(account.send("OpenAccount", {"owner": owner, "currency": "EUR"}, if_match=0).ok)
        return account

    def test_generated_models_pass_mypy_and_run(self):
        if not (find_spec("mypy") and find_spec("openapi_python_client")):
            skip("generated types in the Python client", "mypy or openapi-python-client is not installed")
        readme = (Path(__file__).parents[1] / "README.md").read_text()
        command = re.search(r"^openapi-python-client (generate .*)", readme, re.MULTILINE)[1]
        generate = ["-m", "openapi_python_client", *command.replace("http://127.0.0.1:8080", self.url).split()]
        program = shutil.copy(Path(__file__).with_name("typed_program.py"), self.folder)
        for arguments in (generate, ["-m", "mypy", "--strict", program], [program, self.url]):
            done = subprocess.run(
                [sys.executable, *arguments], cwd=self.folder, capture_output=True, text=True, timeout=600, check=False
            )
            self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_awkward_keys_and_filters_reach_their_rows(self):
        names = ["changes", "acme!a+b|c@d"]
        for name in names:
            self.open(name, owner="a+b & c")
        view = self.db.view("accounts")
        self.assertEqual([view.get(name)["id"] for name in names], names)
        self.assertEqual([view.get(name) for name in ("..", "a/b?c")], [None, None])
        where = {"owner": "a+b & c", "id[in]": names, "page[count]": True}
        first = view.list(where, sort="id", limit=1)
        second = view.list(where, sort="id", limit=1, cursor=first.next_cursor)
        self.assertEqual(([row["id"] for row in first.rows + second.rows], first.total), (sorted(names), 2))

    def test_a_parked_event_fails_a_row_and_a_sum_at_once_and_a_live_sum_returns(self):
        headers = {"Content-Type": "text/javascript"}
        httpx.put(f"{self.url}/v1/modules/jars", content=JARS, headers=headers, timeout=PATIENCE_S).raise_for_status()
        for jar, cents in (("a", 1001), ("b", 5)):
            self.db.aggregate("jar", jar).send("Fill", {"cents": cents})
        jars, total = self.db.view("jars"), ["sum:cents"]
        until(lambda: jars.list(allow_stale=True).lag["dead_letters"])
        for read in (lambda: jars.get("a", allow_stale=True), lambda: jars.group(select=total, allow_stale=True)):
            with self.assertRaises(NotAppliedError) as caught:
                read()
            self.assertEqual(caught.exception.code, "view-behind")
        self.assertEqual(jars.get("b")["cents"], 5)
        self.assertIsNone(jars.list({"page[count]": True}, allow_stale=True).total)
        self.assertEqual(jars.group(select=total, allow_stale=True, max_lag=3600).groups[0].sum["cents"], 5)
        with jars.live_groups(select=total) as live:
            self.assertEqual(next(it for it in live if it.status != "loading").error.code, "view-behind")
            self.db.aggregate("jar", "a").send("Fill", {"cents": 1})
            self.assertEqual(next(it for it in live if it.result).result.groups[0].sum["cents"], 6)

    def test_only_a_free_value_has_no_holder(self):
        target, headers = f"{self.url}/v1/modules/clerks", {"Content-Type": "text/javascript"}
        httpx.put(target, content=CLERKS, headers=headers, timeout=PATIENCE_S).raise_for_status()
        self.db.aggregate("clerk", "cy").send("Hire")
        self.assertEqual([self.db.holder("clerk", "badge", value) for value in ("CY", "cy")], ["cy", None])
        with self.assertRaises(NotAppliedError) as caught:
            self.db.holder("clerk", "email", "CY")
        self.assertEqual(caught.exception.code, "unknown-unique-function")

    def test_a_session_has_its_own_positions(self):
        self.open("session")
        with self.db.session() as other:
            self.assertEqual(other.export_positions(), "")
            with self.assertRaises(NotAppliedError) as caught:
                other.aggregate("account", "session").read()
        self.assertEqual(caught.exception.code, "justification-required")
        self.assertEqual(self.db.aggregate("account", "session").read().state["owner"], "ada")

    def test_conditions_of_batches_and_transactions_carry_their_timeline(self):
        self.open("t!a")
        current, foreign = self.db.view("accounts").get("t!a")["sequence_number"], SequenceNumber(1, timeline=9)
        deposit = ("account", "t!a", "Deposit", {"amount_cents": 1})
        self.assertIsInstance(self.db.batch([Command(*deposit, if_match=foreign)])[0], PositionUnknownError)
        with self.assertRaises(PositionUnknownError):
            self.db.transaction([Condition("account", "t!a", foreign), Command(*deposit)])
        committed = self.db.transaction([Condition("account", "t!a", current), Command(*deposit)])
        self.assertEqual([result.sequence_number for result in committed.results], [1, 2])

    def test_the_changes_of_a_view_begin_with_a_reset(self):
        with self.db.view("accounts").changes({"id": "changed"}) as stream:
            self.open("changed")
            self.assertEqual([next(stream).type, next(stream).type], ["reset", "change"])

    def test_a_handler_that_always_fails_is_logged_and_other_aggregates_go_on(self):
        httpx.put(f"{self.url}/v1/subscriptions/w", json={"publication": "payments"}).raise_for_status()
        bad, good = self.open("w!bad"), self.open("w!good")
        for account in (bad, good):
            account.send("Deposit", {"amount_cents": 1})
        handled = []

        def handle(event):
            if event["subject"] == "w!bad":
                raise RuntimeError("always")
            handled.append(event["data"]["amount_cents"])

        worker = self.db.worker("w", handle, lease=1, wait=0.2)
        thread = threading.Thread(target=worker.run, daemon=True)
        with self.assertLogs("phalanx_client", "ERROR") as logs:
            thread.start()
            self.addCleanup(thread.join, PATIENCE_S)
            self.addCleanup(worker.stop)
            until(lambda: any("keeps failing for /v1/aggregates/account/w!bad" in line for line in logs.output))
            good.send("Deposit", {"amount_cents": 2})

            def is_only_the_failing_event_left():
                return 2 in handled and httpx.get(f"{self.url}/v1/subscriptions/w").json()["lag"]["events"] <= 1

            until(is_only_the_failing_event_left)
            worker.stop()
            thread.join(PATIENCE_S)
