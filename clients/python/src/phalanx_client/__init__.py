"""A client for Phalanx. Start with `connect`, or `connect_async` for asyncio."""

from ._async import AsyncAggregate, AsyncClient, connect_async
from ._commands import BatchResult, TransactionBatchResult
from ._errors import (
    NotAppliedError,
    PhalanxError,
    PositionUnknownError,
    Problem,
    StreamError,
    UnknownOutcomeError,
    unknown_outcome,
)
from ._json import Body
from ._live import AsyncLiveQuery
from ._query import Where
from ._reads import AsyncView
from ._streams import AsyncStream
from ._sync import Aggregate, Client, LiveQuery, Stream, View, Worker, connect
from ._values import (
    Accepted,
    Command,
    Committed,
    Condition,
    Group,
    Groups,
    Message,
    Page,
    Rejected,
    Rejection,
    SagaOutcome,
    SequenceNumber,
    Snapshot,
    State,
    Transaction,
    Walk,
)
from ._worker import AsyncWorker, Refusal

__all__ = [
    "Accepted",
    "Aggregate",
    "AsyncAggregate",
    "AsyncClient",
    "AsyncLiveQuery",
    "AsyncStream",
    "AsyncView",
    "AsyncWorker",
    "BatchResult",
    "Body",
    "Client",
    "Command",
    "Committed",
    "Condition",
    "Group",
    "Groups",
    "LiveQuery",
    "Message",
    "NotAppliedError",
    "Page",
    "PhalanxError",
    "PositionUnknownError",
    "Problem",
    "Refusal",
    "Rejected",
    "Rejection",
    "SagaOutcome",
    "SequenceNumber",
    "Snapshot",
    "State",
    "Stream",
    "StreamError",
    "Transaction",
    "TransactionBatchResult",
    "UnknownOutcomeError",
    "View",
    "Walk",
    "Where",
    "Worker",
    "connect",
    "connect_async",
    "unknown_outcome",
]
