"""Exceptions, split by what the caller may conclude from them."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Literal


@dataclass(frozen=True)
class Problem:
    """An error that a node reported. `body` is the whole RFC 9457 object."""

    code: str
    detail: str
    body: dict[str, Any]


class PhalanxError(Exception):
    """The base of this library's errors. `problem` is `None` unless a node answered the last attempt."""

    ok: Literal[False] = False

    def __init__(self, message: str, problem: Problem | None = None, keys: Sequence[str] = ()) -> None:
        super().__init__(message)
        self.problem = problem
        self.keys = tuple(keys)

    @property
    def code(self) -> str | None:
        """The problem's code, such as `sequence-mismatch`."""
        return self.problem.code if self.problem else None

    @property
    def key(self) -> str | None:
        """The idempotency key. An interrupted batch has several, in `keys`."""
        return self.keys[0] if len(self.keys) == 1 else None


class NotAppliedError(PhalanxError):
    """The call failed, and none of its attempts stored anything. Failed reads raise it too."""


class PositionUnknownError(NotAppliedError):
    """The cluster does not recognise a position, stream id or sequence number, for example after a restore.

    Earlier writes may be lost, so read the current state again. When a read or a write raises this error, the client
    forgets the affected positions.
    """


class UnknownOutcomeError(PhalanxError):
    """The command may be stored, now or later. Send it again with the same `key` to find out."""


class StreamError(PhalanxError):
    """A node ended a stream with an `error` message, or sent a message that is not a JSON object."""


_ATTRIBUTE = "_phalanx_unknown_outcome"


def mark_unknown(interruption: BaseException, unknown: UnknownOutcomeError) -> None:
    """Attaches `unknown` to a cancellation. Raising a different exception instead would break `asyncio.timeout`."""
    setattr(interruption, _ATTRIBUTE, unknown)
    if add_note := getattr(interruption, "add_note", None):
        add_note(str(unknown))


def unknown_outcome(error: BaseException) -> UnknownOutcomeError | None:
    """Returns the `UnknownOutcomeError` attached to `error` or its causes, or `None` if no command is in doubt.

    Use it on `KeyboardInterrupt`, `asyncio.CancelledError`, and the `TimeoutError` of `asyncio.wait_for`.
    """
    seen: set[int] = set()
    current: BaseException | None = error
    while current is not None and id(current) not in seen:
        seen.add(id(current))
        found = getattr(current, _ATTRIBUTE, current)
        if isinstance(found, UnknownOutcomeError):
            return found
        if isinstance(current, NotAppliedError):
            # Stop here: any `__context__` belongs to an earlier call.
            return None
        current = current.__cause__ or current.__context__
    return None
