"""Batches of transactions over a mock transport."""

import json
import unittest

import httpx

from phalanx_client import Committed, NotAppliedError, Rejected, Transaction, UnknownOutcomeError, connect

STORED = {"aggregate_type": "account", "aggregate_id": "a", "sequence_number": 1, "position": "0:7", "events": []}
COMMITTED = {"status": 200, "body": {"position": "0:7", "results": [STORED]}, "replayed": False}


def failed(status, code, **members):
    body = {"code": code, "outcome": "not_applied", "retryable": status != 422} | members
    return {"status": status, "body": body, "replayed": False}


def skipped(*indices):
    return failed(424, "skipped", blocked_by=indices)


def client(answer, retry_for):
    transport = httpx.MockTransport(answer)
    return connect("http://127.0.0.1:1", retry_for=retry_for, http_client=lambda: httpx.Client(transport=transport))


class Transactions(unittest.TestCase):
    def test_a_skipped_transaction_is_resent_under_its_key_only_if_all_that_blocked_it_are(self):
        sent = []
        rejected = failed(422, "command-rejected", rejection="no")
        answers = [
            [COMMITTED, rejected, failed(503, "overloaded"), skipped(2), skipped(1, 3), skipped(4)],
            [failed(504, "outcome-unknown", outcome="unknown"), skipped(0)],
            [COMMITTED | {"replayed": True}, COMMITTED],
        ]

        def answer(request):
            sent.append(json.loads(request.content)["transactions"])
            return httpx.Response(200, json={"results": answers[len(sent) - 1]})

        results = client(answer, 60).batch_transactions(Transaction("Move", {"n": n}) for n in range(6))
        kinds = [Committed, Rejected, Committed, Committed, NotAppliedError, NotAppliedError]
        self.assertEqual([type(result) for result in results], kinds)
        self.assertEqual(sent[0][0], {"name": "Move", "body": {"n": 0}, "idempotency_key": results[0].key})
        self.assertEqual(sent[1:], [sent[0][2:4]] * 2)
        self.assertTrue(results[2].replayed)

    def test_metadata_is_a_field_of_an_item_and_otherwise_a_header(self):
        sent = []

        def answer(request):
            sent.append((request.headers.get("Phalanx-Metadata"), json.loads(request.content)))
            is_batch = request.url.path == "/v1/commands"
            return httpx.Response(200, json={"results": [COMMITTED]} if is_batch else COMMITTED["body"])

        db, metadata = client(answer, 0), {"reason": "a,b=c; é/"}
        db.transaction("Move", metadata=metadata)
        db.batch_transactions([Transaction("Move", metadata=metadata)])
        self.assertEqual([header for header, _ in sent], ["reason=a%2Cb%3Dc%3B%20%C3%A9%2F", None])
        self.assertEqual(sent[1][1]["transactions"][0]["metadata"], metadata)
        with self.assertRaises(TypeError):
            db.transaction("Move", metadata={"reason": 7})

    def test_a_lost_reply_leaves_the_outcomes_unknown(self):
        def lose(_):
            raise httpx.ReadError("reset")

        [result] = client(lose, 0).batch_transactions([Transaction("Move")])
        self.assertIsInstance(result, UnknownOutcomeError)
