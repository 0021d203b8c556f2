"""A switch to a standby. A mock transport simulates both clusters."""

import json
import unittest
from unittest import mock
from urllib.parse import unquote

import httpx

from phalanx_client import Command, NotAppliedError, PositionUnknownError, SequenceNumber, connect
from phalanx_client._io import BlockingIo

URLS = ["http://127.0.0.1:1", "http://127.0.0.1:2"]
STORED = {"aggregate_type": "account", "aggregate_id": "a", "sequence_number": 1, "position": "0:7", "events": []}
STANDBY = {"Phalanx-Standby": "true"}


def problem(status, code):
    return {"status": status, "code": code, "outcome": "not_applied", "retryable": status == 503}


def refusal(status, code):
    return httpx.Response(status, json=problem(status, code), headers={"Retry-After": "60", "Phalanx-Timeline": "5000"})


def live(kind, data, headers=None):
    text = f"event: {kind}\ndata: {json.dumps({'name': '0'} | data)}\n\n"
    return httpx.Response(200, text=text, headers={"Content-Type": "text/event-stream"} | (headers or {}))


def result(cursor, headers=None):
    page = {"rows": [], "next_cursor": None, "lag": {"events": 0, "seconds": 0}}
    return live("result", {"result": page, "cursor": cursor}, headers)


class Switch(unittest.TestCase):
    def connect(self, *answers, **options):
        self.requests = []

        def answer(request):
            self.requests.append(request)
            return answers[len(self.requests) - 1]

        db = connect(URLS, http_client=lambda: httpx.Client(transport=httpx.MockTransport(answer)), **options)
        self.addCleanup(db.close)
        return db

    def ports(self):
        return "".join(str(request.url.port) for request in self.requests)

    def follow(self, *answers):
        """The query string and the cursor of each connection of a live query."""
        db = self.connect(*answers, refusal(403, "forbidden"), max_backoff=0.01)
        with self.assertRaises(NotAppliedError):
            list(db.view("accounts").live())
        bodies = [json.loads(request.content) for request in self.requests]
        return [(unquote(it["queries"]["0"].partition("?")[2]), it["cursors"].get("0")) for it in bodies]

    def test_a_call_pauses_only_after_each_turn_of_its_urls_and_never_longer(self):
        db = self.connect(*(refusal(503, code) for code in ("sealed", "standby") * 2), httpx.Response(200, json=STORED))
        with mock.patch.object(BlockingIo, "pause") as pause, mock.patch("random.uniform", return_value=1):
            self.assertTrue(db.aggregate("account", "a").send("Deposit").ok)
        self.assertEqual((self.ports(), [call.args[0] for call in pause.call_args_list]), ("12121", [0, 0.25, 0, 0.25]))

    def test_a_sealed_cluster_is_retried_only_within_the_budget(self):
        with self.assertRaises(NotAppliedError):
            self.connect(refusal(503, "sealed"), retry_for=0).aggregate("account", "a").send("Deposit")

    def test_the_answer_of_a_standby_is_returned_and_the_next_read_goes_elsewhere(self):
        db = self.connect(*(httpx.Response(200, json={"id": "a", "lag": {}}, headers=it) for it in (STANDBY, {}, {})))
        self.assertEqual(([db.view("accounts").get("a")["id"] for _ in range(3)], self.ports()), (["a"] * 3, "122"))

    def test_the_node_decides_on_conditions_of_two_timelines(self):
        db = self.connect(refusal(409, "position-unknown"))
        with self.assertRaises(PositionUnknownError):
            db.batch([Command("account", "a", "Deposit", if_match=it) for it in (1, SequenceNumber(2, 5000))])
        self.assertEqual(self.requests[0].headers.get_list("phalanx-timeline"), ["0", "5000"])

    def test_a_refused_event_stream_leaves_the_positions_of_the_session(self):
        db = self.connect(refusal(409, "position-unknown"), positions="0:7")
        with self.assertRaises(PositionUnknownError):
            next(db.events(cursor="0:7"))
        self.assertEqual(db.export_positions(), "0:7")

    def test_a_live_query_drops_a_refused_cursor_first_and_then_its_positions(self):
        problems = [problem(503, "sealed"), problem(409, "position-unknown"), problem(409, "position-unknown")]
        sent = self.follow(result("0:8/0:9"), *(live("error", {"problem": it}) for it in problems))
        self.assertEqual(sent, [("", None), ("", "0:8/0:9"), ("", "0:8/0:9"), ("after=0:9", None), ("", None)])

    def test_a_live_query_accepts_a_standby_last_and_keeps_no_cursor_of_it(self):
        skipped = live("error", {"problem": problem(404, "unknown-view")}, STANDBY)
        self.assertEqual(self.follow(skipped, result("0:5000", STANDBY)), [("", None)] * 3)
