"""Calls over a transport that is a function of the test."""

import asyncio
import unittest
from unittest import mock

import httpx

from phalanx_client import (
    connect,
    connect_async,
)

URLS = ["http://127.0.0.1:1", "http://127.0.0.1:2"]
STORED = {"aggregate_type": "account", "aggregate_id": "a", "sequence_number": 1, "position": "0:7", "events": []}


def problem(status, code, **members):
    return httpx.Response(status, json={"code": code, "outcome": "not_applied", "retryable": status == 503} | members)


def lose(_):
    raise httpx.ReadError("reset")


def async_client(answer):
    transport = httpx.MockTransport(answer)
    return connect_async(URLS, retry_for=0, http_client=lambda: httpx.AsyncClient(transport=transport))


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
