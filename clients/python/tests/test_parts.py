"""The parts that do no I/O."""

import dataclasses
import pickle
import time
import unittest
from datetime import UTC, datetime
from email.utils import formatdate

from phalanx_client import Problem, SequenceNumber, UnknownOutcomeError, connect
from phalanx_client._http import retry_after
from phalanx_client._json import encode
from phalanx_client._positions import MAX_AGGREGATES, Positions
from phalanx_client._sse import Frame, Parser
from phalanx_client._values import condition


class Parsing(unittest.TestCase):
    def test_a_stream_may_be_split_at_any_byte(self):
        text = ': hi\n\nid: 1\r\n\r\nevent: change\rid:2\rdata: "😀\u2028"\r\ndata: x\n\nid: 3\ndata: unfinished\n'
        expected = [Frame("message", "1", None), Frame("change", "2", '"😀\u2028"\nx'.encode())]
        data = text.encode()
        for size in range(1, len(data) + 1):
            parser = Parser()
            frames = [frame for at in range(0, len(data), size) for frame in parser.feed(data[at : at + size])]
            self.assertEqual(frames, expected, size)

    def test_retry_after_is_seconds_or_a_date(self):
        self.assertEqual([retry_after(it) for it in ("3", "", "soon", "-1")], [3, 0, 0, 0])
        self.assertAlmostEqual(retry_after(formatdate(time.time() + 3600, usegmt=True)), 3600, delta=100)


class Bodies(unittest.TestCase):
    def test_dataclasses_times_and_large_integers(self):
        @dataclasses.dataclass
        class Job:
            cents: int
            start: datetime

        job = Job(2**53 + 1, datetime(2030, 1, 2, tzinfo=UTC))
        self.assertEqual(encode(job), b'{"cents":9007199254740993,"start":"2030-01-02T00:00:00Z"}')

    def test_what_json_cannot_hold_is_refused(self):
        self.assertRaises(ValueError, encode, {"rate": float("nan")})
        self.assertRaisesRegex(ValueError, "time zone", encode, {"start": datetime(2030, 1, 2)})
        self.assertRaisesRegex(TypeError, "bytes", encode, {"photo": b""})


class OwnWrites(unittest.TestCase):
    def test_a_late_reply_does_not_lower_a_position(self):
        positions = Positions("1:9")
        positions.add_write(("account", "a"), "0:10")
        positions.add_write(("account", "a"), "0:9")
        self.assertEqual((positions.export(), positions.of(("account", "a"))), ("0:10,1:9", "0:10"))

    def test_writes_since_a_restore_outlive_the_lost_ones(self):
        positions = Positions("0:5,1:2001")
        positions.drop("0:5,1:2001", timeline=2000)
        self.assertEqual(positions.export(), "1:2001")

    def test_positions_of_another_cluster_are_dropped_but_not_later_ones(self):
        positions = Positions("0:5,1:8,2:1")
        positions.drop("0:5,1:7", timeline=0)
        self.assertEqual(positions.export(), "1:8,2:1")

    def test_only_the_latest_aggregates_are_remembered(self):
        positions = Positions()
        for number in range(MAX_AGGREGATES + 1):
            positions.add_write(("account", str(number)), f"0:{number + 1}")
        self.assertEqual([positions.of(("account", it)) for it in "01"], ["", "0:2"])


class Values(unittest.TestCase):
    def test_a_sequence_number_keeps_its_timeline_as_text_and_in_a_pickle(self):
        number = SequenceNumber(7, 2000)
        for copy in (condition(number.version), condition(pickle.loads(pickle.dumps(number)))):
            self.assertEqual((copy, copy.timeline), (7, 2000))
        self.assertEqual(condition(7).timeline, 0)
        for bad in ("7", -1, True, 7.0):
            self.assertRaises(ValueError, condition, bad)

    def test_an_error_keeps_its_key_in_a_pickle(self):
        error = pickle.loads(pickle.dumps(UnknownOutcomeError("lost", Problem("no-leader", "", {}), ["k"])))
        self.assertEqual((str(error), error.code, error.key), ("lost", "no-leader", "k"))

    def test_bad_options_are_named(self):
        url = "http://127.0.0.1:1"
        self.assertRaisesRegex(ValueError, "at least one node", connect, [])
        self.assertRaisesRegex(ValueError, r"urls\[1\]", connect, [url, "127.0.0.1:2"])
        self.assertRaisesRegex(ValueError, "timeout", connect, url, timeout=0)
        self.assertRaisesRegex(ValueError, "shard:number", connect, url, positions="1:2;")
