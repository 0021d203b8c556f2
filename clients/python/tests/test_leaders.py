"""Request routing, over a mock transport that simulates three nodes."""

import unittest
from unittest import mock

import httpx

from phalanx_client import Command, connect
from phalanx_client._io import BlockingIo, run_blocking

URLS = [f"http://127.0.0.1:{port}" for port in (1, 2, 3)]
STORED = {"aggregate_type": "account", "aggregate_id": "a", "sequence_number": 1, "position": "0:7", "events": []}
RESULT = STORED | {"status": 200, "body": STORED, "replayed": False}
BODY = STORED | {"state": {}, "lag": {}, "results": [RESULT]}
CALLS = {
    "row": lambda db: db.view("accounts").get("a"),
    "read": lambda db: db.session().aggregate("account", "a").read(),
    "batch": lambda db: db.batch([Command("account", "a", "Deposit")]),
    "named": lambda db: db.transaction("MoveMoney"),
    "listed": lambda db: db.transaction([Command("account", "a!3", "Deposit")]),
}


def refuse():
    raise httpx.ConnectError("refused")


def without_route():
    return httpx.Response(200, json=STORED)


def problem(status, code):
    return lambda: httpx.Response(status, json={"code": code, "outcome": "not_applied", "retryable": True})


class Nodes:
    """The node at port N is named `nN`, unless `names` overrides it."""

    def __init__(self, shards=1, urls=URLS, **options):
        self.shards, self.leader, self.names, self.faults, self.probes = shards, "n3", {}, {}, []
        self.timeline = "0"
        client = httpx.Client(transport=httpx.MockTransport(self.answer))
        self.db = connect(urls, token="secret", max_backoff=0.05, http_client=lambda: client, **options)

    def answer(self, request):
        port = request.url.port
        if request.url.path == "/livez":
            self.probes.append((port, request.headers.get("authorization")))
        else:
            self.sent += str(port)
        if port in self.faults:
            return self.faults[port]()
        hint = f"node={self.names.get(port, f'n{port}')}, leader={self.leader}, shard=0, shards={self.shards}, later=1"
        return httpx.Response(200, json=BODY, headers={"Phalanx-Route": hint, "Phalanx-Timeline": self.timeline})

    def ports(self, words):
        """Each word names one of `CALLS`, or an account to deposit into. Returns the ports that got the requests."""
        self.sent = ""
        for word in words.split():
            if word in CALLS:
                CALLS[word](self.db)
            else:
                self.db.aggregate("account", word).send("Deposit")
        return self.sent


class Leaders(unittest.TestCase):
    def setUp(self):
        self.addCleanup(mock.patch.stopall)
        self.spawn = mock.patch.object(BlockingIo, "spawn", side_effect=run_blocking).start()
        self.now = mock.patch("phalanx_client._leaders.time").start().monotonic
        self.now.return_value = 0

    def test_with_one_shard_all_but_views_goes_to_the_leader_and_probes_carry_no_token(self):
        nodes = Nodes()
        self.assertEqual(nodes.ports("a b read batch named row"), "133331")
        self.assertEqual(nodes.probes, [(2, None), (3, None)])

    def test_with_several_shards_known_ids_and_partitions_do_and_one_reply_moves_a_whole_shard(self):
        nodes = Nodes(8)
        self.assertEqual(nodes.ports("a read a!1 a!2 listed named named batch"), "13133111")
        nodes.leader = "n2"
        self.assertEqual(nodes.ports("a a!1"), "32")

    def test_the_least_recently_used_id_is_forgotten(self):
        with mock.patch("phalanx_client._leaders._MAX_KEYS", 2):
            self.assertEqual(Nodes(8).ports("a b a c a b"), "113131")

    def test_a_leader_that_fails_gets_no_command_until_a_later_probe_succeeds(self):
        for fault in (refuse, problem(503, "shutting-down"), problem(429, "rate-limited")):
            nodes = Nodes()
            nodes.ports("a")
            nodes.faults[3] = fault
            self.assertEqual(nodes.ports("a a row"), "3111")
            self.now.return_value += 10
            self.assertEqual(nodes.ports("a a"), "11")
            nodes.faults.clear()
            self.assertEqual(nodes.ports("a a"), "11")
            self.now.return_value += 10
            self.assertEqual(nodes.ports("a a"), "13")

    def test_a_url_that_turns_out_to_be_a_balancer_or_to_hide_the_route_header_is_left(self):
        for change in (({3: "n2"}, {}), ({}, {3: without_route})):
            nodes = Nodes()
            nodes.ports("a")
            nodes.names, nodes.faults = change
            self.assertEqual(nodes.ports("a a a"), "311")

    def test_a_failover_to_another_cluster_takes_the_writes_along(self):
        nodes = Nodes()
        nodes.names[2] = "other2"
        nodes.ports("a")
        nodes.leader, nodes.faults = "other3", {1: refuse}
        self.assertEqual(nodes.ports("row a a"), "1222")

    def test_nothing_is_probed_with_one_url_without_the_option_at_the_leader_or_without_the_route_header(self):
        leading, hiding = Nodes(), Nodes()
        leading.leader, hiding.faults = "n1", {1: without_route}
        for nodes in (Nodes(urls=URLS[0]), Nodes(follow_leaders=False), leading, hiding):
            self.assertEqual((nodes.ports("a a"), nodes.probes), ("11", []))

    def test_another_timeline_voids_the_known_shards_and_allows_probes_at_once(self):
        nodes = Nodes(8)
        self.assertEqual(nodes.ports("a a"), "13")
        nodes.timeline, nodes.leader, nodes.names = "5000", "new2", {2: "new2"}
        self.assertEqual(nodes.ports("b b a"), "121")

    def test_a_probe_that_cannot_start_fails_no_command(self):
        self.spawn.side_effect = RuntimeError("can't start new thread")
        self.assertEqual(Nodes().ports("a a"), "11")
