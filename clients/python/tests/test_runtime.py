"""Forks, threads, interruptions and proxies, against a stub of a node on loopback."""

import asyncio
import json
import multiprocessing
import os
import signal
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from unittest import mock

import httpx

from phalanx_client import Command, NotAppliedError, UnknownOutcomeError, connect, connect_async, unknown_outcome

PATIENCE_S = 30


class Handler(BaseHTTPRequestHandler):
    """Accepts each command, and echoes the aggregate's id. `Server.script` makes it `hang`, `drop` or refuse."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def begin(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.requests.append((self.path, self.headers, self.client_address[1]))
        action = self.server.script.pop(0) if self.server.script else None
        if action == "hang":
            self.server.on_hang()
            self.server.ended.wait(PATIENCE_S)
        if action == 401:
            self.answer(401, {"code": "unauthenticated", "outcome": "not_applied", "retryable": False})
        self.close_connection = action in ("hang", "drop")
        return action is None

    def answer(self, status, body):
        data = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def do_POST(self):
        if self.begin():
            names = {"aggregate_type": "account", "aggregate_id": self.path.split("/")[-3]}
            self.answer(200, names | {"sequence_number": 1, "position": "0:1", "events": []})

    def do_GET(self):
        """Streams the one event after `Last-Event-ID`, then stays silent."""
        if self.begin():
            number = int(self.headers.get("Last-Event-ID", 0)) + 1
            self.send_response(200)
            self.send_header("Content-Type", "text/event-stream")
            self.send_header("Connection", "close")
            self.end_headers()
            self.wfile.write(f'id: {number}\ndata: {{"n":{number}}}\n\n'.encode())
            self.server.has_given_up = not self.server.ended.wait(PATIENCE_S)

    def log_message(self, *_):
        pass


class Server(ThreadingHTTPServer):
    request_queue_size = 256

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.requests, self.script = [], []
        self.on_hang = lambda: None
        self.has_given_up = False
        self.ended = threading.Event()
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def handle_error(self, *_):
        """Ignores errors, because a cancelled call breaks its connection."""

    def stop(self):
        self.ended.set()
        self.shutdown()
        self.server_close()

    def sent(self, header):
        return [headers.get(header) for _, headers, _ in self.requests]


class Case(unittest.TestCase):
    def setUp(self):
        self.set_proxy_variables()
        self.node = self.start_server()

    def start_server(self):
        server = Server()
        self.addCleanup(server.stop)
        return server

    def set_proxy_variables(self, **variables):
        others = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
        patch = mock.patch.dict(os.environ, others | variables, clear=True)
        patch.start()
        self.addCleanup(patch.stop)

    def connect(self, **options):
        db = connect(self.node.url, max_backoff=0.01, **options)
        self.addCleanup(db.close)
        return db

    def in_child(self, function):
        child = multiprocessing.get_context("fork").Process(target=function, daemon=True)
        child.start()
        child.join(PATIENCE_S)
        self.assertEqual(child.exitcode, 0)

    def echo(self, db, name):
        self.assertEqual(db.aggregate("account", name).send("Deposit").aggregate_id, name)


class Sharing(Case):
    def assert_child_had_its_own_connection(self):
        before, child, after = (port for _, _, port in self.node.requests)
        self.assertNotEqual(child, before)
        self.assertEqual(after, before)
        self.assertEqual(len(set(self.node.sent("Idempotency-Key"))), 3)

    def test_a_child_neither_uses_nor_closes_its_parents_connection(self):
        db = self.connect()
        self.echo(db, "before")
        self.in_child(lambda: (self.echo(db, "child"), db.close()))
        self.echo(db, "after")
        self.assert_child_had_its_own_connection()

    def test_the_same_holds_for_the_async_client(self):
        db, loop = connect_async(self.node.url), asyncio.new_event_loop()
        self.addCleanup(loop.close)

        async def send(name, *, is_last):
            self.assertEqual((await db.aggregate("account", name).send("Deposit")).aggregate_id, name)
            if is_last:
                await db.close()

        loop.run_until_complete(send("before", is_last=False))
        self.in_child(lambda: asyncio.run(send("child", is_last=True)))
        loop.run_until_complete(send("after", is_last=True))
        self.assert_child_had_its_own_connection()

    def test_a_child_resumes_a_stream_on_its_own_connection(self):
        with self.connect().events() as stream:
            self.assertEqual(next(stream).data, {"n": 1})
            self.in_child(lambda: self.assertEqual(next(stream).data, {"n": 2}))
        self.assertEqual(self.node.sent("Last-Event-ID"), [None, "1"])

    def test_threads_get_their_own_answers(self):
        db = self.connect()
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda number: self.echo(db, f"a-{number}"), range(200)))
        self.assertEqual(len(self.node.requests), 200)

    def test_another_thread_can_close_a_waiting_stream(self):
        stream = self.connect().events()
        next(stream)
        threading.Timer(0.1, stream.close).start()
        self.assertEqual(list(stream), [])
        self.assertFalse(self.node.has_given_up)
        self.assertEqual(len(self.node.requests), 1)

    def test_a_stream_may_be_silent_for_longer_than_an_attempt_takes(self):
        with self.connect(timeout=0.5, silence=PATIENCE_S).events() as stream:
            next(stream)
            threading.Timer(1.5, stream.close).start()
            self.assertEqual(list(stream), [])


class Pools(Case):
    def test_open_streams_leave_room_for_commands(self):
        db = self.connect(retry_for=0)
        for _ in range(100):
            self.addCleanup(db.events().__enter__().close)
        self.echo(db, "a")

    def test_cancelled_calls_give_their_connections_back(self):
        async def cancel_at_every_step():
            limits = httpx.Limits(max_connections=2)
            db = connect_async(self.node.url, retry_for=0, http_client=lambda: httpx.AsyncClient(limits=limits))
            async with db:
                account = db.aggregate("account", "a")
                for steps in range(1, 40):
                    calls = [asyncio.create_task(account.send("Deposit")) for _ in range(5)]
                    for _ in range(steps):
                        await asyncio.sleep(0)
                    for call in calls:
                        call.cancel()
                    await asyncio.wait(calls)
                    await account.send("Deposit")

        with self.assertLogs("phalanx_client", "WARNING"):
            asyncio.run(cancel_at_every_step())


class Interruptions(Case):
    def interrupted(self, function):
        self.addCleanup(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, signal.default_int_handler))
        self.node.script = ["hang"]
        self.node.on_hang = lambda: signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
        with self.assertLogs("phalanx_client", "WARNING"), self.assertRaises(KeyboardInterrupt) as caught:
            function()
        return unknown_outcome(caught.exception)

    def test_ctrl_c_leaves_the_key(self):
        unknown = self.interrupted(lambda: self.echo(self.connect(), "a"))
        self.assertEqual([unknown.key], self.node.sent("Idempotency-Key"))

    def test_ctrl_c_leaves_the_keys_of_a_batch(self):
        commands = [Command("account", "a", "Deposit", key=key) for key in "xy"]
        self.assertEqual(self.interrupted(lambda: self.connect().batch(commands)).keys, ("x", "y"))

    def test_a_timeout_of_asyncio_keeps_its_type_and_leaves_the_key(self):
        async def send():
            async with connect_async(self.node.url) as db:
                await db.aggregate("account", "a").send("Deposit")
                self.node.script = ["hang"]
                await asyncio.wait_for(db.aggregate("account", "a").send("Deposit", key="k"), 0.5)

        with self.assertLogs("phalanx_client", "WARNING"), self.assertRaises(asyncio.TimeoutError) as caught:
            asyncio.run(send())
        self.assertEqual(unknown_outcome(caught.exception).key, "k")

    def test_a_failing_token_function_does_not_hide_an_unanswered_attempt(self):
        db = self.connect(token=mock.Mock(side_effect=["t", OSError(), OSError()]))
        self.node.script = ["drop"]
        self.assertRaises(UnknownOutcomeError, self.echo, db, "a")
        self.assertRaises(NotAppliedError, self.echo, db, "a")


class Tokens(Case):
    def test_a_stream_waits_for_a_token_that_works(self):
        tokens = ["old", "old", "old", "new"]
        db = self.connect(token=lambda: tokens[0], on_unauthorized=lambda: tokens.pop(0), retry_for=0)
        self.node.script = [401, 401, 401]
        with self.assertLogs("phalanx_client", "WARNING"), db.events() as stream:
            self.assertEqual(next(stream).data, {"n": 1})
        self.assertEqual(self.node.sent("Authorization"), ["Bearer old"] * 3 + ["Bearer new"])

    def test_a_session_has_its_own_token_on_the_same_connection(self):
        db = self.connect(token="service")
        ada, inherited, nobody, changed = db.session(token="ada"), db.session(), db.session(token=None), db.session()
        changed.set_token("bob")
        for client in (ada, inherited, nobody, changed, db):
            self.echo(client, "a")
        expected = ["Bearer ada", "Bearer service", None, "Bearer bob", "Bearer service"]
        self.assertEqual(self.node.sent("Authorization"), expected)
        self.assertEqual(len({port for _, _, port in self.node.requests}), 1)

    def test_the_changes_of_a_view_start_over_for_another_user(self):
        db = self.connect(token="ada")
        with db.view("accounts").changes() as stream:
            next(stream)
            db.set_token("bob")
            next(stream)
        self.assertEqual(self.node.sent("Authorization"), ["Bearer ada", "Bearer bob"])
        self.assertEqual(self.node.sent("Last-Event-ID"), [None, None])

    def test_a_malformed_token_is_not_quoted(self):
        with self.assertRaisesRegex(NotAppliedError, "line break") as caught:
            self.echo(self.connect(token="secret\n"), "a")
        self.assertNotIn("secret", str(caught.exception))


class Proxies(Case):
    def test_the_variables_of_httpx_apply(self):
        proxy = self.start_server()

        async def send():
            async with connect_async(self.node.url) as db:
                await db.aggregate("account", "a").send("Deposit")

        for exempt, counts in (("", (2, 0)), ("127.0.0.1", (2, 2))):
            self.set_proxy_variables(HTTP_PROXY=proxy.url, NO_PROXY=exempt)
            self.echo(self.connect(), "a")
            asyncio.run(send())
            self.assertEqual((len(proxy.requests), len(self.node.requests)), counts)
        self.assertTrue(proxy.requests[0][0].startswith(self.node.url))
