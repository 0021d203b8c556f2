"""Calls over a mock transport."""

import asyncio
import json
import threading
import unittest
from contextvars import ContextVar
from datetime import date
from decimal import Decimal
from unittest import mock
from uuid import UUID

import httpx

from phalanx_client import (
    Command,
    Condition,
    NotAppliedError,
    PhalanxError,
    PositionUnknownError,
    UnknownOutcomeError,
    connect,
    connect_async,
)

URLS = ["http://127.0.0.1:1", "http://127.0.0.1:2"]
STORED = {"aggregate_type": "account", "aggregate_id": "a", "sequence_number": 1, "position": "0:7", "events": []}


def problem(status, code, **members):
    return httpx.Response(status, json={"code": code, "outcome": "not_applied", "retryable": status == 503} | members)


def lose(_):
    raise httpx.ReadError("reset")


def async_client(answer, **options):
    transport = httpx.MockTransport(answer)
    return connect_async(URLS, retry_for=0, http_client=lambda: httpx.AsyncClient(transport=transport), **options)


class Case(unittest.TestCase):
    def setUp(self):
        self.requests = []
        self.answer = lambda _: httpx.Response(200, json=STORED | {"rows": [], "next_cursor": None, "lag": {}})
        self.db = self.connect()

    def connect(self):
        def answer(request):
            self.requests.append(request)
            return self.answer(request)

        return connect(URLS, retry_for=0, http_client=lambda: httpx.Client(transport=httpx.MockTransport(answer)))


class Deadlines(unittest.IsolatedAsyncioTestCase):
    async def test_a_cancelled_attempt_counts_against_its_node_once_it_is_overdue(self):
        ports = []

        async def hang(request):
            ports.append(request.url.port)
            clock.monotonic.return_value += seconds
            asyncio.current_task().cancel()
            await asyncio.Event().wait()

        account = async_client(hang).aggregate("account", "a")
        with mock.patch("phalanx_client._http.time") as clock, self.assertLogs("phalanx_client", "WARNING"):
            clock.monotonic.return_value = 0
            for seconds, wait in ((0.1, None), (1.5, 1), (1, None), (2, 1), (0, None)):  # noqa: B007
                await asyncio.wait([asyncio.create_task(account.send("Deposit", wait=wait))])
        self.assertEqual(ports, [1, 1, 1, 2, 1])


class Resends(Case):
    def outcome(self, db, kind, key, **options):
        try:
            if kind == "batch":
                return db.batch([Command("account", "a", "Deposit", key=key)], **options)[0]
            if kind == "transaction":
                return db.transaction([Command("account", "a", "Deposit")], key=key, **options)
            return db.aggregate("account", "a").send("Deposit", key=key, **options)
        except PhalanxError as error:
            return error

    def test_a_write_stays_in_doubt_when_it_is_sent_again(self):
        for kind in ("command", "transaction", "batch"):
            with self.subTest(kind):
                db, self.answer = self.connect(), lose
                self.assertIsInstance(self.outcome(db, kind, "k"), UnknownOutcomeError)

                self.answer = lambda _: problem(503, "no-leader")
                self.assertIsInstance(self.outcome(db.session(), kind, "k"), UnknownOutcomeError)
                self.assertIsInstance(self.outcome(db, kind, None), NotAppliedError)

                self.answer = lambda _: problem(403, "forbidden")
                self.assertIsInstance(self.outcome(db, kind, "k"), UnknownOutcomeError)
                self.assertIsInstance(self.outcome(db, kind, "of-another-process", resend=True), UnknownOutcomeError)
                self.assertRaisesRegex(ValueError, "resend", self.outcome, db, kind, None, resend=True)

                self.answer = lambda _: problem(422, "command-rejected")
                self.assertTrue(self.outcome(db, kind, "k").uncertain)
                self.assertFalse(self.outcome(db, kind, "new").uncertain)

    def test_a_write_with_the_callers_key_may_be_stored_by_another_process(self):
        for kind in ("command", "transaction", "batch"):
            for status, code, expected, names_earlier_call in (
                (503, "no-leader", UnknownOutcomeError, False),
                (401, "unauthenticated", NotAppliedError, True),
                (403, "forbidden", NotAppliedError, True),
                (400, "malformed-body", NotAppliedError, False),
                (412, "sequence-mismatch", NotAppliedError, False),
            ):
                with self.subTest(kind=kind, code=code):
                    self.answer = lambda _, status=status, code=code: problem(status, code)
                    error = self.outcome(self.db, kind, "k")
                    self.assertEqual((type(error), "earlier call" in str(error)), (expected, names_earlier_call))
                    self.assertNotRegex(str(self.outcome(self.db, kind, None)), "earlier call|unknown")

    def test_a_skipped_command_with_the_callers_key_is_unknown_only_behind_a_transient_failure(self):
        skipped = {"status": 424, "body": {"code": "skipped", "outcome": "not_applied", "retryable": True}}
        for status, code, expected in (
            (503, "no-leader", UnknownOutcomeError),
            (422, "command-rejected", NotAppliedError),
        ):
            results = [{"status": status, "body": problem(status, code).json()}, skipped]
            self.answer = lambda _, results=results: httpx.Response(200, json={"results": results})
            outcomes = self.db.batch(Command("account", "a", "Deposit", key=key) for key in ("k0", "k1"))
            self.assertIsInstance(outcomes[1], expected)

    def test_an_interrupted_write_stays_in_doubt(self):
        for kind in ("command", "batch"):
            self.answer = mock.Mock(side_effect=[KeyboardInterrupt, problem(403, "forbidden")])
            with self.assertLogs("phalanx_client", "WARNING"), self.assertRaises(KeyboardInterrupt):
                self.outcome(self.db, kind, kind)
            self.assertIsInstance(self.outcome(self.db, kind, kind), UnknownOutcomeError)

    def test_a_rejection_under_a_lasting_key_is_certain(self):
        results = [{"status": 422, "body": problem(422, "command-rejected").json()}]
        self.answer = lambda _: httpx.Response(200, json={"results": results})
        self.assertFalse(self.outcome(self.db, "batch", "k", lasting=True, resend=True).uncertain)

    def test_only_the_latest_keys_in_doubt_are_remembered(self):
        self.answer = lose
        self.db.batch(Command("account", "a", "Deposit", key=f"k{number}") for number in range(10_001))
        self.answer = lambda _: problem(403, "forbidden")
        self.assertIsInstance(self.outcome(self.db, "command", "k0"), NotAppliedError)
        self.assertIsInstance(self.outcome(self.db, "command", "k1"), UnknownOutcomeError)


class Arguments(Case):
    def sent(self, name, value):
        self.db.view("accounts").list({name: value})
        return self.requests[-1].url.params.get_list(name)

    def test_a_filter_takes_any_iterable(self):
        for values in ({"1": 0, "2": 0}.keys(), (it for it in "12"), map(str, (1, 2)), range(1, 3)):
            self.assertEqual(self.sent("id[in]", values), ["1,2"])
        self.assertEqual(self.sent("tags[has]", iter("ab")), ["a", "b"])
        self.assertRaisesRegex(ValueError, "one value", self.sent, "id", iter("ab"))

    def test_a_mapping_that_repeats_a_name_gives_separate_filters(self):
        multi_dict = mock.Mock(items=lambda: [("id[in]", ["a"]), ("id[in]", ["b"])])
        self.db.view("accounts").list(multi_dict)
        self.assertEqual(self.requests[-1].url.params.multi_items(), [("id[in]", "a"), ("and1.id[in]", "b")])

    def test_no_filter_is_dropped_in_silence(self):
        view = self.db.view("accounts")
        self.assertRaisesRegex(ValueError, "given twice", view.list, [{"page[offset]": 1}, {"page[offset]": 2}])
        self.assertRaisesRegex(ValueError, "is not a filter; use group", view.list, {"group[by]": "owner"})
        self.assertRaisesRegex(ValueError, "empty lists", view.changes, {"id[any]": []})

    def test_a_filter_takes_only_values_with_a_text_form(self):
        for value in (UUID(int=1), date(2030, 1, 2), Decimal("1.50"), 1.5):
            self.assertEqual(self.sent("id", value), [str(value)])
        for value in (object(), b"a", {"a": 1}, len, [object()], [["a"]]):
            self.assertRaises(TypeError, self.sent, "id[in]", value)
        self.assertRaises(TypeError, self.db.view("accounts").get, object())
        self.assertRaises(TypeError, self.db.events, event_type=object())

    def test_an_id_may_be_a_uuid_or_an_integer(self):
        for name in (UUID(int=1), 0):
            self.db.aggregate("account", name).send("Deposit")
            self.assertIn(f"/account/{name}/", self.requests[-1].url.path)
            self.db.batch([Command("account", name, "Deposit")])
            self.assertEqual(json.loads(self.requests[-1].content)["commands"][0]["aggregate_id"], str(name))
        for name in (None, True, 1.5, b"a"):
            self.assertRaisesRegex(TypeError, "an id", self.db.aggregate, "account", name)
            self.assertRaisesRegex(TypeError, "an id", self.db.transaction, [Condition("account", name, 0)])


class Sessions(Case):
    def test_a_position_of_a_shard_that_does_not_exist_is_dropped(self):
        session = self.db.session("99:5")
        self.answer = lambda _: problem(400, "invalid-query", parameter="after")
        self.assertRaises(PositionUnknownError, session.view("accounts").list)
        self.assertEqual(session.export_positions(), "")


class Ordering(unittest.IsolatedAsyncioTestCase):
    async def test_waiting_writes_keep_their_order_and_token_when_one_is_cancelled(self):
        sent, release = [], asyncio.Event()

        async def answer(request):
            if request.url.path.endswith("First"):
                await release.wait()
            sent.append((request.url.path.rpartition("/")[2], request.headers["Authorization"]))
            return httpx.Response(200, json=STORED)

        db = async_client(answer, ordered=True, token="ada")
        calls = [asyncio.create_task(db.aggregate("account", "a").send(name)) for name in ("First", "Second", "Third")]
        await asyncio.sleep(0)
        calls[1].cancel()
        db.set_token("bob")
        await db.aggregate("account", "b").send("Other")
        release.set()
        await asyncio.wait(calls)
        self.assertEqual(sent, [("Other", "Bearer bob"), ("First", "Bearer ada"), ("Third", "Bearer ada")])


class LiveQueries(unittest.IsolatedAsyncioTestCase):
    def setUp(self):
        self.sizes, self.ended = [], asyncio.Event()

    def answer(self, request):
        """Each query has one row, with the request's token."""
        names = json.loads(request.content)["queries"]
        self.sizes.append(len(names))
        result = {"rows": [{"for": request.headers["Authorization"]}], "next_cursor": None, "lag": {"seconds": 0}}
        ended = self.ended

        class Messages(httpx.AsyncByteStream):
            async def __aiter__(self):
                for name in names:
                    yield f"event: result\ndata: {json.dumps({'name': name, 'result': result})}\n\n".encode()
                while True:
                    yield await asyncio.sleep(0.01, b": alive\n\n")

            async def aclose(self):
                ended.set()

        return httpx.Response(200, headers={"Content-Type": "text/event-stream"}, stream=Messages())

    async def test_a_stream_has_at_most_100_queries_and_one_user(self):
        user = ContextVar("user")
        view = async_client(self.answer, token=user.get).view("accounts")

        async def read(name):
            user.set(name)
            async with view.live() as query:
                self.assertEqual((await anext(query)).result.rows, [{"for": f"Bearer {name}"}])

        await asyncio.gather(*map(read, ["bob"] + ["ada"] * 102))
        self.assertEqual(sorted(self.sizes), [1, 2, 100])

    async def test_a_query_that_is_dropped_ends_its_stream(self):
        async for _ in async_client(self.answer, token="ada").view("accounts").live():
            break
        await asyncio.wait_for(self.ended.wait(), 30)


class Workers(unittest.IsolatedAsyncioTestCase):
    async def test_the_lease_is_extended_while_a_plain_handler_blocks(self):
        extended, handled = threading.Event(), []

        def answer(request):
            if handled == [None] and request.url.path.endswith("/extend"):
                extended.set()
            return httpx.Response(200, json={"ack_token": "t", "events": [{"id": "1", "source": "a"}]})

        def handle(_):
            handled.append(None)
            handled.append(extended.wait(5))
            worker.stop()

        worker = async_client(answer).worker("billing", handle, lease=1)
        await worker.run()
        self.assertEqual(handled, [None, True])
