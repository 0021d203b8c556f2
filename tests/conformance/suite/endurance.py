"""Deposits through one client while nodes are killed and replies are lost, and then audits the stored events."""

import asyncio
import itertools
import math
import os
import random
from collections import Counter
from typing import Any

from .calls import item
from .cluster import Cluster, token_of
from .driver import Driver
from .faults import Fault, Record
from .matching import Failure, brief, expect
from .proxy import Proxy
from .stage import Stage, proxy_before

PRINCIPAL = "endurance"
ACCOUNTS = [f"{PRINCIPAL}-{number}" for number in range(8)]
SENDERS = 16
DEPOSITS_PER_KILL = 500
# Longer than a library's 30 s of retries and one more attempt.
PATIENCE_S = 120
VICTIMS = random.Random(os.environ.get("PHALANX_SEED"))


class EveryNth(Fault):
    """Applies to every n-th request, so that even a short run has faults."""

    def __init__(self, n: int, kind: str, status: int = 502) -> None:
        super().__init__(kind, times=math.inf, status=status)
        self.turns = itertools.cycle(range(n, 0, -1))

    def takes(self, record: Record, message: bytes | None) -> bool:
        return next(self.turns) == 1 and super().takes(record, message)


class Endurance:
    def __init__(self, cluster: Cluster, proxy: Proxy, driver: Driver, count: int) -> None:
        self.cluster, self.proxy, self.driver, self.count = cluster, proxy, driver, count
        self.numbers = iter(range(1, count + 1))
        self.kill_every = min(DEPOSITS_PER_KILL, math.ceil(count / 2))
        self.restart: asyncio.Task[None] | None = None
        self.gate = asyncio.Lock()
        # Maps a deposit's reference to its account and acknowledged sequence number.
        self.accepted: dict[str, tuple[str, int]] = {}
        self.tally: Counter[str] = Counter()

    async def call(self, members: dict[str, Any]) -> Any:
        answer = await self.driver.answer(self.driver.call(members | {"client": PRINCIPAL})[1], PATIENCE_S)
        expect(brief(members), {"ok": {"PRESENT": True}}, answer)
        return answer["ok"]

    async def run(self) -> None:
        for account in ACCOUNTS:
            await self.cluster.open_account(account, PRINCIPAL)
        await self.call({"op": "connect", "urls": self.proxy.urls, "token": token_of(PRINCIPAL, "first")})
        self.proxy.faults += [EveryNth(17, "lose_reply"), EveryNth(41, "replace_reply"), EveryNth(53, "truncate")]
        async with asyncio.TaskGroup() as group:
            for _ in range(SENDERS):
                group.create_task(self.send_all())
        if self.restart:
            await self.restart
        await self.audit()

    async def send_all(self) -> None:
        for number in self.numbers:
            async with self.gate:
                # Awaiting a restart drains the requests in flight, so do it well before the next kill.
                if number % self.kill_every == 0 and self.restart:
                    await self.restart
                elif number % self.kill_every == self.kill_every // 2:
                    self.kill()
            await self.deposit(number)

    def kill(self) -> None:
        """Alternates between killing the client's current node and a random one."""
        is_in_use = self.tally["kills"] % 2 == 0 and self.proxy.records
        number = self.proxy.records[-1]["node"] if is_in_use else VICTIMS.randint(1, 3)
        self.cluster.kill(self.cluster.nodes[number - 1])
        self.tally["kills"] += 1
        self.restart = asyncio.create_task(self.cluster.start())

    async def deposit(self, number: int) -> None:
        """Retries as an application should: it reuses the idempotency key only after an unknown outcome."""
        account, reference = ACCOUNTS[number % len(ACCOUNTS)], str(number)
        members = {"op": "send"} | item({"amount": number, "reference": reference}, account)
        for _ in range(10):
            result = await self.call(members)
            if result["outcome"] == "accepted":
                self.accepted[reference] = account, result["sequence_number"]
                return
            expect(f"the result of deposit {number}", {"outcome": {"ANY": ["unknown", "not_applied"]}}, result)
            self.tally[result["outcome"]] += 1
            if result["outcome"] == "unknown":
                expect("an unknown outcome", {"key": {"PRESENT": True}}, result)
                members["key"] = result["key"]
        raise Failure(f"deposit {number} was not accepted in ten calls: {brief(result)}")

    async def audit(self) -> None:
        stored: dict[str, tuple[str, int]] = {}
        for account in ACCOUNTS:
            for event in (await self.cluster.history(f"account/{account}"))[1:]:
                reference = event["data"]["reference"]
                if reference in stored:
                    raise Failure(f"deposit {reference} is stored twice")
                stored[reference] = account, int(event["sequence"])
        wrong = [
            reference for reference in stored | self.accepted if stored.get(reference) != self.accepted.get(reference)
        ]
        expect("deposits that are not stored where their replies said", [], wrong)
        expect("the number of stored deposits", self.count, len(stored))
        rows = (await self.call({"op": "list", "view": "accounts", "where": {"owner": PRINCIPAL}}))["rows"]
        expect("the sum in the view", sum(range(self.count + 1)), sum(row["balance_cents"] for row in rows))
        self.tally["lost replies"] = sum(
            "fault" in record and record.get("status") != 503 for record in self.proxy.records
        )
        self.tally["requests cut by a kill"] = sum("status" not in record for record in self.proxy.records)
        expect("the faults", {"kills": {"MIN": 1}, "lost replies": {"MIN": 1}}, dict(self.tally))


async def run_endurance(stage: Stage, count: int, is_naive: bool) -> bool:
    async with (
        stage.driver() as driver,
        stage.cluster(3, [PRINCIPAL]) as cluster,
        proxy_before(cluster, keep_alive=True) as proxy,
    ):
        endurance = Endurance(cluster, proxy, driver, count)
        failure = None
        try:
            await endurance.run()
        except* Failure as failures:
            failure = failures.exceptions[0]
        finally:
            if endurance.restart:
                endurance.restart.cancel()
    if failure:
        print(f"{'caught' if is_naive else 'FAILED'} endurance: {failure}")
    else:
        tally = ", ".join(f"{number} {name}" for name, number in sorted(endurance.tally.items()))
        print(f"endurance: {count} deposits stored exactly once, in {len(proxy.records)} requests; {tally}")
    return bool(failure) == is_naive
