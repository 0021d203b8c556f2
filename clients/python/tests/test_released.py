"""The exports of each release. Never remove an entry."""

import unittest

import phalanx_client

RELEASES = {
    "0.3.0": """
        Accepted Aggregate AsyncAggregate AsyncClient AsyncStream AsyncView AsyncWorker BatchResult Body Client
        Command Committed Condition Message NotAppliedError Page PhalanxError PositionUnknownError Problem Refusal
        Rejected Rejection SagaOutcome SequenceNumber State Stream StreamError UnknownOutcomeError View Worker connect
        connect_async unknown_outcome
    """,
    "0.4.0": "AsyncLiveQuery Group Groups LiveQuery Snapshot Walk Where",
    "0.5.0": "",
}


class Exports(unittest.TestCase):
    def test_every_released_name_is_exported(self) -> None:
        exported = {name for name in phalanx_client.__all__ if hasattr(phalanx_client, name)}
        for release, names in RELEASES.items():
            self.assertEqual(set(names.split()) - exported, set(), release)
