"""Plays one scenario. Each `step_` method is a step of the runner; any other step is a call of the driver."""

import asyncio
import base64
import json
import time
from datetime import datetime
from typing import Any

from . import calls
from .cluster import PATIENCE_S, Cluster, token_of
from .driver import Answer, Driver
from .faults import Fault, Record
from .matching import Failure, brief, eventually, expect, fill, matches, pick
from .processes import free_port
from .proxy import Proxy
from .requests_seen import Seen, summary
from .scenario import Scenario
from .switch import Pair
from .wire import HOST

EXPECTATIONS = ("ok", "error", "answer")


def expectation(members: dict[str, Any]) -> Any:
    """Removes and returns a step's expected answer. The default matches any `ok`."""
    given = {name: members.pop(name) for name in EXPECTATIONS if name in members}
    if "answer" in given:
        return given["answer"]
    return {name: {"PRESENT": True} | pattern for name, pattern in (given or {"ok": {}}).items()}


def signed_amount(event: dict[str, Any]) -> Any:
    return event["data"]["amount_cents"] * (-1 if event["type"] == "MoneyWithdrawn" else 1)


class Play:
    def __init__(self, scenario: Scenario, cluster: Cluster, proxy: Proxy, driver: Driver, patience_s: float) -> None:
        self.scenario, self.cluster, self.proxy, self.driver = scenario, cluster, proxy, driver
        self.patience_s = patience_s
        self.clients: set[str] = set()
        self.background: dict[str, asyncio.Future[Answer]] = {}
        self.handled: set[str] = set()
        self.first_record = 0
        self.transcript: list[str] = []
        me = self.me = scenario.principal
        self.variables: dict[str, Any] = {
            "me": me,
            **{name: f"{me}-{name}" for name in "abc"},
            "urls": proxy.urls,
            "dead_url": f"http://{HOST}:{free_port()}",
            "token": token_of(me, "first"),
            "second_token": token_of(me, "second"),
            "expired_token": token_of(me, "expired"),
            "other": scenario.principals[1],
            "other_token": token_of(scenario.principals[1], "first"),
            "gave_up": {"ANY": ["not_applied", "unknown"]} if "browser" in driver.capabilities else "not_applied",
        }

    async def run(self) -> None:
        try:
            for account in fill(self.scenario.accounts, self.variables):
                await self.cluster.open_account(account, self.me)
            for number, step in enumerate([{"do": "connect"} | self.scenario.connect, *self.scenario.steps]):
                try:
                    await self.step(**step)
                except Failure as failure:
                    raise Failure(f"step {number} ({step['do']}): {failure}") from None
        finally:
            for client in self.clients:
                self.driver.call({"op": "disconnect", "client": client})

    def details(self) -> list[str]:
        return self.transcript[-60:] + [f"request {brief(summary(record))}" for record in self.proxy.records[-40:]]

    async def step(self, do: str, save: str | None = None, **members: Any) -> Any:
        members = fill(calls.DEFAULTS.get(do, {}) | members, self.variables)
        result = await (self.call(do, **members) if do in calls.DEFAULTS else getattr(self, f"step_{do}")(**members))
        if save:
            self.variables[save] = result
        return result

    async def call(self, op: str, background: str = "", until: Any = None, repeat: int = 1, **members: Any) -> Any:
        pattern = expectation(members)
        full = calls.expand(op, members, self.me, self.variables["a"])
        if op == "connect":
            self.clients.add(full["client"])
        if background:
            self.variables[background], self.background[background] = self.begin(full)
            return None
        deadline = time.monotonic() + self.patience_s
        while True:
            answer = await self.driver.answer(self.begin(full)[1], self.patience_s)
            expect("the answer", pattern, answer)
            repeat -= 1
            if repeat < 1 and (until is None or matches(until, answer.get("ok"))):
                return answer.get("ok")
            if until is not None:
                if time.monotonic() > deadline:
                    expect("the last answer", until, answer.get("ok"))
                await asyncio.sleep(0.02)

    def begin(self, members: dict[str, Any]) -> tuple[int, asyncio.Future[Answer]]:
        number, answer = self.driver.call(members)
        self.transcript.append(f"call {number} {brief(members)}")
        answer.add_done_callback(lambda done: self.transcript.append(f"answer {number} {brief(done.result())}"))
        return number, answer

    async def step_join(self, call: str, **members: Any) -> Any:
        pattern = expectation(members)
        if members:
            raise TypeError(f"join takes no {', '.join(members)}")
        answer = await self.driver.answer(self.background[call], self.patience_s)
        expect("the answer", pattern, answer)
        return answer.get("ok")

    async def step_unanswered(self, call: str, for_ms: int = 300) -> None:
        await self.step_sleep(for_ms)
        if self.background[call].done():
            raise Failure(f"expected no answer yet, found {brief(self.background[call].result())}")

    async def step_take(self, amounts: list[int], handle: str = "main") -> Any:
        """The stream's next events are deposits of these amounts."""
        for amount in amounts:
            taken = await self.step("next", handle=handle, ok={"event": {"data": {"amount_cents": amount}}})
        return taken

    async def step_handle(self, amount: int, action: str = "ok") -> None:
        """Expects the handler to receive this deposit next, ignoring redeliveries."""
        while (event := pick(await self.step("next"), "event"))["id"] in self.handled:
            await self.step("finish", event=event["id"])
        expect("the handler's event", {"amount_cents": amount}, event["data"])
        await self.step("finish", event=event["id"], action=action)
        if action == "ok":
            self.handled.add(event["id"])

    async def step_flush_until(self, entries: list[Any], handle: str = "main") -> None:
        async def check() -> None:
            await self.step("queue_flush", handle=handle, answer={})
            await self.step("queue_list", handle=handle, ok={"entries": entries})

        await eventually(self.patience_s, check)

    async def step_restart_driver(self) -> None:
        await self.driver.kill()
        await self.driver.start()
        await self.step("connect", **self.scenario.connect)

    async def step_fault(self, **members: Any) -> None:
        self.proxy.faults.append(Fault(**members))

    async def step_clear(self, name: str | None = None) -> None:
        self.proxy.clear(name)

    async def step_break_streams(self) -> None:
        self.proxy.break_streams()

    async def step_forget(self) -> None:
        self.first_record = len(self.proxy.records)

    async def step_seen(self, covers: list[str] | None = None, **members: Any) -> list[Record]:
        seen = Seen(**members)
        aggregates = [name if "/" in name else f"account/{name}" for name in covers or []]
        positions = [(await self.cluster.history(aggregate))[-1]["position"] for aggregate in aggregates]

        async def check() -> list[Record]:
            return seen.check(self.proxy.records[self.first_record :], positions)

        return await eventually(self.patience_s, check)

    async def step_stored(self, amounts: list[int], id: str | list[str] = "", each: Any = None) -> list[Any]:
        """Expects exactly these deposits and withdrawals in the accounts, in time order."""
        accounts = id if isinstance(id, list) else [id or self.variables["a"]]

        async def check() -> list[Any]:
            events = [event for account in accounts for event in (await self.cluster.history(f"account/{account}"))[1:]]
            if len(accounts) > 1:
                events.sort(key=lambda event: datetime.fromisoformat(event["time"]))
            expect("the stored amounts", amounts, [signed_amount(event) for event in events])
            return events

        events = await eventually(self.patience_s, check)
        for event in events:
            if "occurredat" in event:
                event["occurred_s"] = datetime.fromisoformat(event["occurredat"]).timestamp()
            expect("a stored event", each or {}, event)
        return events

    async def step_open(self, id: str, owner: str) -> None:
        await self.cluster.open_account(id, owner)

    async def step_exports(self) -> dict[str, str]:
        """The position of `$a`'s last event, as each library exports it."""
        aggregate = f"account/{self.variables['a']}"
        position = (await self.cluster.history(aggregate))[-1]["position"]
        session = ["0", None, [["0", position]], [[aggregate, {"written": {"position": position, "timeline": "0"}}]]]
        encoded = base64.urlsafe_b64encode(json.dumps(session).encode())
        return {"python": position, "typescript": encoded.decode().rstrip("=")}

    async def step_deposit(self, amounts: list[int], id: str = "", reference: str | None = None) -> None:
        line = f"POST /v1/aggregates/account/{id or self.variables['a']}/commands/Deposit"
        for amount in amounts:
            await self.cluster.ask(line, {"amount_cents": amount, "reference": reference})

    async def step_http(self, line: str, body: Any = None, until: Any = None, every_node: bool = False) -> Any:
        async def check() -> Any:
            for node in self.cluster.nodes if every_node else [None]:
                reply = await self.cluster.ask(line, body, node)
                expect(line, until or {}, reply)
            return reply

        return await eventually(self.patience_s if until else 0, check)

    async def step_subscribe(self) -> None:
        await self.cluster.ask(f"PUT /v1/subscriptions/{self.me}", {"publication": "payments"})

    async def step_leader(self, to: int, id: str = "") -> None:
        """Makes a node the leader of an account's shard."""
        position = (await self.cluster.history(f"account/{id or self.variables['a']}"))[-1]["position"]
        line = f"POST /v1/shards/{position.split(':')[0]}/transfer"
        await eventually(PATIENCE_S, lambda: self.cluster.ask(line, {"to": to}))

    async def step_unforwarded(self, steps: list[dict[str, Any]]) -> None:
        async def check() -> None:
            before = await self.cluster.forwards()
            for step in steps:
                await self.step(**step)
            if forwards := await self.cluster.forwards() - before:
                raise Failure(f"the nodes have forwarded {forwards:.0f} requests")

        await eventually(self.patience_s, check)

    async def step_kill(self, node: int) -> None:
        self.cluster.kill(self.cluster.nodes[node - 1])

    async def step_pause(self, node: int) -> None:
        self.cluster.pause(self.cluster.nodes[node - 1])

    async def step_expire(self, token: str) -> None:
        await self.cluster.expire(token)

    async def step_backup(self) -> None:
        await self.cluster.ask("POST /v1/backup/points", {"name": self.me})

    async def step_restore(self) -> None:
        await self.cluster.restore(self.me)

    async def step_seal(self) -> None:
        assert isinstance(self.cluster, Pair)
        await self.cluster.seal()

    async def step_promote(self) -> None:
        assert isinstance(self.cluster, Pair)
        await self.cluster.promote()

    async def step_now(self) -> float:
        return time.time()

    async def step_sleep(self, ms: int) -> None:
        await asyncio.sleep(ms / 1000)
