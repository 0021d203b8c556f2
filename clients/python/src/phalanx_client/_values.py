"""Arguments and results of calls. Events, states and rows are plain dicts, so that new types and fields still parse."""

import re
from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass, field
from datetime import datetime
from typing import Any, Literal, Self
from uuid import UUID

from ._errors import PhalanxError, Problem
from ._json import Body

type AggregateId = str | int | UUID


def id_of(given: AggregateId) -> str:
    if isinstance(given, str):
        return given
    if type(given) is int or isinstance(given, UUID):
        return str(given)
    raise TypeError(f"an id must be a str, an int or a UUID, not {type(given).__name__}")


class SequenceNumber(int):
    """An aggregate's sequence number, with the timeline in which it was read.

    A restore starts a new timeline and uses sequence numbers again, so `if_match` needs both parts.
    """

    timeline: int

    def __new__(cls, number: int, timeline: int = 0) -> Self:
        self = super().__new__(cls, number)
        self.timeline = timeline
        return self

    @property
    def version(self) -> str:
        """The number and timeline as storable text, for `if_match`."""
        return f"{self:d}@{self.timeline}"


def condition(if_match: int | str) -> SequenceNumber:
    """Parses `if_match`. A plain `int` is taken to be from timeline 0, so a restored cluster refuses it."""
    if isinstance(if_match, SequenceNumber):
        return if_match
    if type(if_match) is int and if_match >= 0:
        return SequenceNumber(if_match)
    if isinstance(if_match, str) and (parts := re.fullmatch(r"([0-9]+)@([0-9]+)", if_match)):
        return SequenceNumber(int(parts[1]), int(parts[2]))
    raise ValueError(f"if_match takes a sequence number or its `version`, not {if_match!r}")


def with_timeline(members: dict[str, Any], timeline: int) -> dict[str, Any]:
    """Turns the sequence numbers of a reply, row or problem into `SequenceNumber`s, in place."""
    for name in ("sequence_number", "current_sequence_number"):
        if type(members.get(name)) is int:
            members[name] = SequenceNumber(members[name], timeline)
    return members


@dataclass(frozen=True)
class Command:
    """An item of a batch or a transaction. Only a batch takes `key`, `occurred_at` and `metadata` for each item."""

    aggregate_type: str
    aggregate_id: AggregateId
    command: str
    body: Body | None = None
    _: KW_ONLY
    if_match: int | str | None = None
    key: str | None = None
    occurred_at: datetime | None = None
    metadata: Mapping[str, str] | None = None


@dataclass(frozen=True)
class Condition:
    """A transaction item that runs no command, but checks an aggregate's sequence number. 0 means "does not exist"."""

    aggregate_type: str
    aggregate_id: AggregateId
    if_match: int | str


@dataclass(frozen=True)
class Transaction:
    """A named transaction in a batch."""

    name: str
    body: Body | None = None
    _: KW_ONLY
    key: str | None = None
    occurred_at: datetime | None = None
    metadata: Mapping[str, str] | None = None


@dataclass(frozen=True)
class SagaOutcome:
    """The result of a saga: the aggregate's events after the first command, and the codes of any rejections."""

    sequence_number: SequenceNumber
    events: list[dict[str, Any]]
    rejections: list[str]
    after: str


@dataclass(frozen=True)
class Accepted:
    """A stored command.

    `settled` and `outcome` are set only if the command was sent with `wait`, and `state` only with `state=True`.
    If the node could not read the state, `state_error` has the reason.
    """

    key: str
    aggregate_type: str
    aggregate_id: str
    sequence_number: SequenceNumber
    position: str
    events: list[dict[str, Any]]
    replayed: bool
    settled: bool | None
    outcome: SagaOutcome | None
    state: Any
    state_error: dict[str, Any] | None
    ok: Literal[True] = field(default=True, init=False, repr=False)
    rejection: None = field(default=None, init=False, repr=False)

    @property
    def version(self) -> str:
        """The value to pass as `if_match` later. If a saga has finished, this is the version after its events."""
        return (self.outcome or self).sequence_number.version


@dataclass(frozen=True)
class Committed:
    """A stored transaction.

    `results` has one entry per item or, for a named transaction, one per command that the transaction ran.
    """

    key: str
    position: str
    results: list[Accepted]
    replayed: bool
    settled: bool | None
    ok: Literal[True] = field(default=True, init=False, repr=False)
    rejection: None = field(default=None, init=False, repr=False)


@dataclass(frozen=True)
class Rejection:
    """Why the domain refused, such as `insufficient-funds`. In a transaction, `fields` also has the item's `index`."""

    code: str
    detail: str
    fields: dict[str, Any]


@dataclass(frozen=True)
class Rejected:
    """A command or transaction that the domain refused.

    If `uncertain`, an earlier attempt went unanswered and may still be stored under `key`.
    """

    key: str
    rejection: Rejection
    problem: Problem
    uncertain: bool
    ok: Literal[False] = field(default=False, init=False, repr=False)

    def __bool__(self) -> bool:
        return False


@dataclass(frozen=True)
class State:
    """The result of a fresh read."""

    state: Any
    sequence_number: SequenceNumber
    position: str

    @property
    def version(self) -> str:
        """The value to pass as `if_match` later."""
        return self.sequence_number.version


@dataclass(frozen=True)
class Page:
    """Rows of a view. Pass `next_cursor` as `cursor` until it is `None`.

    `total` needs `page[count]`, and is `None` too while parked events may change it; see `lag["dead_letters"]`.
    """

    rows: list[dict[str, Any]]
    next_cursor: str | None
    lag: dict[str, Any]
    total: int | None
    total_capped: bool


@dataclass(frozen=True)
class Group:
    """One group of a group-by query. Its dicts are keyed by column.

    If no row has a value in a column, that column's `sum`, `avg`, `min` and `max` are `None`.
    """

    by: dict[str, Any]
    count: int | None
    sum: dict[str, int | float | None]
    avg: dict[str, float | None]
    min: dict[str, Any]
    max: dict[str, Any]
    distinct: dict[str, int] = field(default_factory=dict)


@dataclass(frozen=True)
class Groups:
    """The result of a group-by query.

    `truncated` means that a numeric `limit` left out some groups. The returned groups still count all of their rows.
    """

    groups: list[Group]
    truncated: bool
    lag: dict[str, Any]


@dataclass(frozen=True)
class Walk:
    """The edges that a graph traversal reached, sorted by `_depth`.

    `truncated` means that edges were left out because of `limit` or the maximum depth of 32.
    """

    rows: list[dict[str, Any]]
    truncated: bool
    lag: dict[str, Any]


@dataclass(frozen=True)
class Snapshot[T]:
    """The state of a live query. Unless `status` is `live`, `result` may be out of date, or `None`.

    `status` is `loading` after a change of user, `behind` while the view lags (see `lag`), and `reconnecting` after a
    failure (see `error`).
    """

    status: Literal["loading", "live", "behind", "reconnecting"]
    result: T | None = None
    lag: dict[str, Any] | None = None
    error: PhalanxError | None = None


@dataclass(frozen=True)
class Message:
    """A message of a stream. Store its `cursor` to resume after it.

    `type` is `message` for an event, `state` or `change` in a watch, and `reset` or `change` for a view.
    """

    type: str
    cursor: str
    data: dict[str, Any]
