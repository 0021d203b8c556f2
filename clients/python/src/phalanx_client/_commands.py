"""Commands, transactions and batches, and their outcomes.

Invariant: if an earlier attempt may have been applied, any result but success is reported as uncertain. If the caller
chose the key, so is a transient failure, because another process may have stored the write.
"""

import re
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Any
from urllib.parse import quote

from ._errors import NotAppliedError, UnknownOutcomeError, mark_unknown
from ._http import Call, Cluster, Failure, Reply, Request, duration, failure_of, log
from ._json import encode, timestamp
from ._leaders import ANY_SHARD, shard_key_of
from ._ordering import AggregateName
from ._positions import Positions
from ._values import (
    Accepted,
    Command,
    Committed,
    Condition,
    Rejected,
    Rejection,
    SagaOutcome,
    SequenceNumber,
    Transaction,
    condition,
    id_of,
)

type BatchResult = Accepted | Rejected | NotAppliedError | UnknownOutcomeError
"""The result of one item of a batch. Errors are returned, not raised, since other items may be stored."""

type TransactionBatchResult = Committed | Rejected | NotAppliedError | UnknownOutcomeError
"""The result of one item of a batch of transactions."""

# With a lasting idempotency key, the node stores these failures. They are final: an earlier attempt
# that arrives late gets the same failure.
_LASTING_CODES = ("command-rejected", "sequence-mismatch")
_PROBLEM_MEMBERS = frozenset(
    ("type", "title", "status", "detail", "instance", "code", "retryable", "outcome", "trace_id", "rejection")
)


def make_key(given: str | None, resend: bool) -> str:
    if given is None:
        if resend:
            raise ValueError("`resend` requires the `key` of the earlier call")
        return str(uuid.uuid4())
    if not re.fullmatch(r"[!-~]{1,255}", given):
        raise ValueError(f"an idempotency key must have 1 to 255 visible ASCII characters, not {given!r}")
    return given


def timelines_of(conditions: Iterable[int | str | None]) -> list[int]:
    """Returns the timelines of these `if_match` values. The value 0 ("does not exist") needs no timeline.

    There may be several, because a cluster also accepts the earlier timeline after a planned switch to a standby.
    """
    return sorted({number.timeline for it in conditions if it is not None and (number := condition(it))})


def item_of(item: Command | Condition) -> dict[str, object]:
    """The JSON fields common to batch and transaction items."""
    members: dict[str, object] = {"aggregate_type": item.aggregate_type, "aggregate_id": id_of(item.aggregate_id)}
    if isinstance(item, Command):
        members |= {"command": item.command, "body": {} if item.body is None else item.body}
    if item.if_match is not None:
        members["if_match"] = int(condition(item.if_match))
    return members


def _encoded(metadata: Mapping[str, str]) -> str:
    """The value of `Phalanx-Metadata`. The node checks its limits."""
    if not all(isinstance(text, str) for pair in metadata.items() for text in pair):
        raise TypeError("metadata takes strings as keys and values")
    return ",".join(f"{quote(key, safe='')}={quote(value, safe='')}" for key, value in metadata.items())


def keyed_request(
    path: str,
    body: object,
    key: str | None,
    resend: bool,
    wait: float | None,
    occurred_at: datetime | None,
    metadata: Mapping[str, str] | None,
) -> Request:
    """Builds a write request. All attempts share its idempotency key and serialised body."""
    headers = {"Idempotency-Key": make_key(key, resend)}
    if occurred_at is not None:
        headers["Phalanx-Occurred-At"] = timestamp(occurred_at)
    if metadata:
        headers["Phalanx-Metadata"] = _encoded(metadata)
    query = [] if wait is None else [("wait", duration(wait))]
    content = encode({} if body is None else body)
    return Request("POST", path, query, headers, content, wait or 0, has_callers_key=key is not None)


async def send_command(
    cluster: Cluster, positions: Positions, aggregate: AggregateName, request: Request, resend: bool
) -> Accepted | Rejected:
    return await _send(
        cluster, positions, [aggregate], request, resend, lambda key, reply: _accepted(positions, key, reply)
    )


async def send_transaction(
    cluster: Cluster, positions: Positions, aggregates: Sequence[AggregateName], request: Request, resend: bool
) -> Committed | Rejected:
    return await _send(
        cluster, positions, aggregates, request, resend, lambda key, reply: _committed(positions, key, reply)
    )


async def _send[T](
    cluster: Cluster,
    positions: Positions,
    aggregates: Sequence[AggregateName],
    request: Request,
    resend: bool,
    parse: Callable[[str, Reply], T],
) -> T | Rejected:
    request = replace(request, shard_key=shard_key_of(aggregates[0]) if aggregates else ANY_SHARD)
    call, key = Call(cluster), request.headers["Idempotency-Key"]
    call.in_doubt = resend or key in cluster.keys_in_doubt
    with _unknown_if_interrupted(cluster, [key], lambda: call.in_doubt, request.has_callers_key):
        async with cluster.turn(aggregates):
            # Check again: a write queued before this one may have used the same key, with an unknown
            # outcome.
            call.in_doubt |= key in cluster.keys_in_doubt
            result = await call.fetch(request, lambda reply: parse(key, reply))
            if not isinstance(result, Failure):
                return result
            refused = _refused(
                cluster,
                positions,
                key,
                result,
                in_doubt=call.in_doubt,
                is_callers_key=request.has_callers_key,
                is_transient=result.is_transient,
            )
    if isinstance(refused, Rejected):
        return refused
    raise refused


def _accepted(positions: Positions, key: str, reply: Reply) -> Accepted:
    body, outcome = reply.body, None
    positions.add_write((body["aggregate_type"], body["aggregate_id"]), body["position"])
    if saga := body.get("outcome"):
        positions.add(saga["after"])
        number = SequenceNumber(saga["sequence_number"], reply.timeline)
        outcome = SagaOutcome(number, saga["events"], saga["rejections"], saga["after"])
    return Accepted(
        key=key,
        aggregate_type=body["aggregate_type"],
        aggregate_id=body["aggregate_id"],
        sequence_number=SequenceNumber(body["sequence_number"], reply.timeline),
        position=body["position"],
        events=body["events"],
        replayed=reply.replayed,
        settled=body.get("settled"),
        outcome=outcome,
        state=body.get("state"),
        state_error=body.get("state_error"),
    )


def _committed(positions: Positions, key: str, reply: Reply) -> Committed:
    results = [_accepted(positions, key, replace(reply, body=body)) for body in reply.body["results"]]
    positions.add(reply.body["position"])
    return Committed(key, reply.body["position"], results, reply.replayed, reply.body.get("settled"))


def _refused(
    cluster: Cluster,
    positions: Positions,
    key: str,
    failure: Failure,
    *,
    in_doubt: bool,
    is_callers_key: bool,
    is_transient: bool,
) -> Rejected | NotAppliedError | UnknownOutcomeError:
    if in_doubt:
        cluster.doubt(key)
    if failure.code == "position-unknown":
        positions.drop("", failure.timeline)
    if failure.problem and failure.code == "command-rejected":
        problem = failure.problem
        fields = {name: value for name, value in problem.body.items() if name not in _PROBLEM_MEMBERS}
        rejection = Rejection(str(problem.body.get("rejection")), problem.detail, fields)
        return Rejected(key, rejection, problem, uncertain=in_doubt)
    if not in_doubt and not (is_callers_key and is_transient):
        # No call of a malformed write was stored, and a node looks the key up before it checks a condition.
        if is_callers_key and failure.status not in (400, 412):
            failure = replace(failure, message=f"{failure.message}; an earlier call with the key {key} may be stored")
        return failure.error([key])
    unknown = UnknownOutcomeError(_unknown_message([key], failure.message), failure.problem, [key])
    unknown.__cause__ = failure.cause
    return unknown


def _unknown_message(keys: Sequence[str], cause: str) -> str:
    named = f"the key {keys[0]}" if len(keys) == 1 else f"{len(keys)} keys, starting with {keys[0]},"
    return f"the outcome of the request with {named} is unknown ({cause}); resend the same request to find out"


@contextmanager
def _unknown_if_interrupted(
    cluster: Cluster, keys: Sequence[str], in_doubt: Callable[[], bool], has_callers_key: bool
) -> Iterator[None]:
    try:
        yield
    except BaseException as error:
        if in_doubt():
            for key in keys:
                cluster.doubt(key)
        elif isinstance(error, Exception) or not has_callers_key:
            raise
        unknown = UnknownOutcomeError(_unknown_message(keys, repr(error)), keys=keys)
        if isinstance(error, Exception):
            raise unknown from error
        log.warning("%s", unknown)
        mark_unknown(error, unknown)
        raise


@dataclass(eq=False)
class _Item[T]:
    aggregate: AggregateName | None
    """`None` for a transaction, whose participants only the node knows."""
    key: str
    json: bytes
    result: T | Failure
    in_doubt: bool
    is_callers_key: bool
    blocked_by: list[_Item[T]] = field(default_factory=list)
    """The earlier transactions for which the node skipped this one."""


def _batch_item(cluster: Cluster, given: Command | Transaction, resend: bool) -> _Item[Any]:
    key = make_key(given.key, resend)
    if isinstance(given, Command):
        members, aggregate = item_of(given), (given.aggregate_type, id_of(given.aggregate_id))
    else:
        members, aggregate = {"name": given.name, "body": {} if given.body is None else given.body}, None
    members["idempotency_key"] = key
    if given.occurred_at is not None:
        members["occurred_at"] = timestamp(given.occurred_at)
    if given.metadata:
        members["metadata"] = dict(given.metadata)
    in_doubt = resend or key in cluster.keys_in_doubt
    return _Item(aggregate, key, encode(members), Failure("not sent"), in_doubt, given.key is not None)


def _to_repeat[T](items: Sequence[_Item[T]]) -> list[tuple[_Item[T], Failure]]:
    """Returns the items to retry: all failed commands of each aggregate whose first failure is retryable.

    Once an item fails that way, the node skips the aggregate's later items, so they must be resent too. Likewise, a
    skipped transaction is retried if all that blocked it are.
    """
    first: dict[AggregateName, Failure] = {}
    repeated: dict[_Item[T], Failure] = {}
    for item in items:
        if isinstance(failure := item.result, Failure):
            cause = first.setdefault(item.aggregate, failure) if item.aggregate else failure
            if cause.is_retryable and all(blocker in repeated for blocker in item.blocked_by):
                repeated[item] = failure
    return list(repeated.items())


async def send_batch(
    cluster: Cluster, positions: Positions, commands: Sequence[Command], lasting: bool, resend: bool
) -> list[BatchResult]:
    items: list[_Item[Accepted]] = [_batch_item(cluster, command, resend) for command in commands]
    timelines = timelines_of(command.if_match for command in commands)
    start = b'{"keys":"lasting","commands":[' if lasting else b'{"commands":['
    return await _send_items(cluster, positions, start, items, _accepted, timelines=timelines, lasting=lasting)


async def send_transactions(
    cluster: Cluster, positions: Positions, transactions: Sequence[Transaction], resend: bool
) -> list[TransactionBatchResult]:
    items: list[_Item[Committed]] = [_batch_item(cluster, transaction, resend) for transaction in transactions]
    return await _send_items(cluster, positions, b'{"transactions":[', items, _committed, timelines=[], lasting=False)


async def _send_items[T](
    cluster: Cluster,
    positions: Positions,
    start: bytes,
    items: Sequence[_Item[T]],
    read: Callable[[Positions, str, Reply], T],
    *,
    timelines: list[int],
    lasting: bool,
) -> list[T | Rejected | NotAppliedError | UnknownOutcomeError]:
    """Sends a batch whose body begins with `start`. `read` turns the reply to an accepted item into its result."""
    call, pending = Call(cluster), items

    def parse(reply: Reply) -> list[T | Failure]:
        return [
            read(positions, item.key, replace(reply, body=result["body"], replayed=result["replayed"]))
            if result["status"] < 300
            else failure_of(result["status"], result["body"], reply.timeline)
            for item, result in zip(pending, reply.body["results"], strict=True)
        ]

    def is_any_stored() -> bool:
        return call.in_doubt or any(item.in_doubt or not isinstance(item.result, Failure) for item in items)

    has_callers_key = any(item.is_callers_key for item in items)
    with _unknown_if_interrupted(cluster, [item.key for item in items], is_any_stored, has_callers_key):
        async with cluster.turn(item.aggregate for item in items if item.aggregate):
            for item in items:
                item.in_doubt |= item.key in cluster.keys_in_doubt
            while pending:
                body = start + b",".join(item.json for item in pending) + b"]}"
                request = Request("POST", "/v1/commands", body=body, shard_key=ANY_SHARD, timelines=timelines)
                answer = await call.attempt(request, parse)
                for index, item in enumerate(pending):
                    item.result = answer if isinstance(answer, Failure) else answer[index]
                    if isinstance(item.result, Failure):
                        is_final = lasting and item.result.code in _LASTING_CODES
                        item.in_doubt = not is_final and (item.in_doubt or item.result.is_unknown)
                        problem = item.result.problem if item.result.code == "skipped" else None
                        item.blocked_by = [pending[at] for at in problem.body.get("blocked_by", [])] if problem else []
                # From here, unknown outcomes are tracked per item.
                call.in_doubt = False
                if not isinstance(answer, Failure):
                    repeated = _to_repeat(pending)
                    if not repeated:
                        break
                    pending, answer = [item for item, _ in repeated], repeated[0][1]
                    if any(failure.status == 503 for _, failure in repeated):
                        cluster.leave(call.node)
                elif len(timelines) > 1 and answer.code == "position-unknown" and not is_any_stored():
                    # Mixing `if_match` values of unrelated timelines fails the whole call.
                    raise answer.error()
                if not await call.should_retry(request, answer):
                    break
            return _results(cluster, positions, items)


def _results[T](
    cluster: Cluster, positions: Positions, items: Sequence[_Item[T]]
) -> list[T | Rejected | NotAppliedError | UnknownOutcomeError]:
    retryable = {item for item, _ in _to_repeat(items)}
    return [
        it.result
        if not isinstance(it.result, Failure)
        else _refused(
            cluster,
            positions,
            it.key,
            it.result,
            in_doubt=it.in_doubt,
            is_callers_key=it.is_callers_key,
            is_transient=it.result.is_transient or it in retryable,
        )
        for it in items
    ]


def transaction_body(items: Sequence[Command | Condition]) -> dict[str, Any]:
    if any(isinstance(item, Command) and (item.key is not None or item.occurred_at or item.metadata) for item in items):
        raise ValueError("a transaction has one key, occurred_at and metadata; pass them to transaction()")
    return {"commands": [item_of(item) for item in items]}
