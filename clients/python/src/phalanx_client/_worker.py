"""Pull workers: lease a batch, handle each aggregate's events in order, and acknowledge the batch.

Invariant: a batch is acknowledged only if each event was handled, was refused, or was skipped because an earlier event
of its aggregate was refused.
"""

import math
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from ._http import Call, Cluster, Failure, Reply, Request, duration, log, segment
from ._json import encode

Event = dict[str, Any]


class Refusal(Exception):
    """Raise this in a handler to give up on an event.

    The subscription then delivers no more events of that aggregate until an operator retries or skips the event.
    """


@dataclass
class _Batch:
    token: str | None
    events: list[Event]
    lease_ends: float
    renew_at: float
    handling_since: float | None = None
    is_over: bool = False
    refused: list[str] = field(default_factory=list)


class AsyncWorker:
    """Handles a subscription's events one at a time, at least once each."""

    def __init__(
        self,
        cluster: Cluster,
        subscription: str,
        handler: Callable[[Event], object],
        *,
        lease: float,
        limit: int,
        wait: float,
        attempts: int,
        handler_timeout: float,
    ) -> None:
        if attempts < 1 or not wait > 0 or not handler_timeout > 0:
            raise ValueError("attempts, wait and handler_timeout must be positive")
        self._cluster = cluster
        self._name = subscription
        self._path = f"/v1/subscriptions/{segment(subscription)}"
        query = [("wait", duration(wait)), ("lease", duration(lease)), ("limit", str(limit))]
        self._pull = Request("POST", f"{self._path}/pull", query, wait=wait)
        self._handler = handler
        self._lease = lease
        self._attempts = attempts
        self._handler_timeout = handler_timeout
        self._is_stopped = False

    def stop(self) -> None:
        """Makes `run` return after the current pull and its batch. Safe in any thread and in a signal handler."""
        self._is_stopped = True

    async def run(self) -> None:
        """Works until `stop`. Outages are retried without a limit; a refused pull raises `NotAppliedError`."""
        while not self._is_stopped:
            call = Call(self._cluster, retry_for=math.inf, is_stopped=lambda: self._is_stopped)
            batch = await call.fetch(self._pull, self._parse)
            if isinstance(batch, Failure):
                if not self._is_stopped:
                    raise batch.error()
            elif batch.token is None:
                # Avoid a busy loop: a stopping node answers immediately.
                await self._cluster.io.sleep(self._cluster.backoff(0))
            else:
                await self._work(batch)

    def _parse(self, reply: Reply) -> _Batch:
        ends, renew_at = time.monotonic() + self._lease, reply.sent_at + self._lease / 3
        return _Batch(reply.body["ack_token"], reply.body["events"], ends, renew_at)

    async def _work(self, batch: _Batch) -> None:
        # Renew the lease first if needed. If the pull's reply was delayed, little of the lease may
        # be left.
        await self._extend_if_due(batch)
        cancel = self._cluster.io.spawn(self._keep_leased(batch))
        try:
            is_complete = await self._handle_batch(batch)
        finally:
            batch.is_over = True
            cancel()
        if is_complete:
            await self._acknowledge(batch)

    async def _handle_batch(self, batch: _Batch) -> bool:
        """Handles the events, and returns whether the batch may be acknowledged.

        When an event fails, it and its aggregate's later events wait for the next pass over the batch, so that they
        do not block other aggregates.
        """
        pending = deque(batch.events)
        parked: set[str] = set()
        failures: dict[str, int] = {}
        given_up: set[str] = set()
        while pending:
            failed: set[str] = set()
            for _ in range(len(pending)):
                event = pending.popleft()
                aggregate = event["source"]
                if aggregate in parked or aggregate in given_up:
                    continue
                if aggregate in failed:
                    pending.append(event)
                    continue
                if batch.is_over or time.monotonic() >= batch.lease_ends:
                    log.warning("subscription %s: a batch will be redelivered, because its lease ended", self._name)
                    return False
                try:
                    await self._handle(batch, event)
                except Refusal as refusal:
                    log.warning("subscription %s: refused event %s: %r", self._name, event["id"], refusal)
                    batch.refused.append(event["id"])
                    parked.add(aggregate)
                except Exception:  # noqa: BLE001 - whatever a handler raises is retried
                    count = failures[event["id"]] = failures.get(event["id"], 0) + 1
                    log.exception(
                        "subscription %s: attempt %d of %d failed for event %s of %s",
                        *(self._name, count, self._attempts, event["id"], aggregate),
                    )
                    (failed if count < self._attempts else given_up).add(aggregate)
                    pending.append(event)
            if failed:
                await self._cluster.io.pause(self._cluster.backoff(max(failures.values())), lambda: batch.is_over)
        if given_up:
            log.error(
                "subscription %s: the handler keeps failing for %s. The whole batch will be redelivered when its "
                "lease expires. If that happens twice, the node will deliver the batch's events one at a time",
                *(self._name, ", ".join(sorted(given_up))),
            )
        return not given_up

    async def _handle(self, batch: _Batch, event: Event) -> None:
        batch.handling_since = time.monotonic()
        try:
            await self._cluster.io.call(self._handler, event)
        finally:
            batch.handling_since = None

    async def _keep_leased(self, batch: _Batch) -> None:
        io = self._cluster.io
        while not batch.is_over and not io.is_closed:
            since = batch.handling_since
            if since is not None and time.monotonic() - since > self._handler_timeout:
                log.error("subscription %s: a handler exceeded handler_timeout; its lease will expire", self._name)
                return
            await self._extend_if_due(batch)
            await io.pause(self._lease / 10, lambda: batch.is_over)

    async def _extend_if_due(self, batch: _Batch) -> None:
        if time.monotonic() < batch.renew_at:
            return
        # The timeout leaves time to try another node within the lease.
        body = encode({"ack_token": batch.token})
        request = Request("POST", f"{self._path}/extend", body=body, timeout=self._lease / 3)
        call = Call(
            self._cluster, is_stopped=lambda: batch.is_over or self._cluster.io.is_closed, retry_for=self._lease / 10
        )
        sent_at = await call.fetch(request, lambda reply: reply.sent_at)
        if not isinstance(sent_at, Failure):
            batch.lease_ends, batch.renew_at = sent_at + self._lease, sent_at + self._lease / 3
        elif sent_at.code == "stale-ack-token":
            batch.is_over = True
        elif not batch.is_over:
            log.warning("subscription %s: failed to extend a lease: %s", self._name, sent_at.message)

    async def _acknowledge(self, batch: _Batch) -> None:
        body = {"ack_token": batch.token} | ({"refused": batch.refused} if batch.refused else {})
        request = Request("POST", f"{self._path}/ack", body=encode(body))
        failure = await Call(self._cluster).fetch(request, lambda _: None)
        if failure:
            log.warning(
                "subscription %s: failed to acknowledge a batch; it may be redelivered: %s", self._name, failure.message
            )
