"""Runs scenarios: the independent ones concurrently, and then those that harm the cluster one by one."""

import asyncio
import contextlib
import time
from collections import Counter
from dataclasses import dataclass

from .cluster import Cluster
from .driver import Driver
from .matching import Failure
from .play import Play
from .scenario import Scenario
from .stage import Stage, proxy_before

# A short timeout for scenarios that are expected to fail, often by timing out.
NAIVE_PATIENCE_S = 1.5


@dataclass
class Options:
    jobs: int
    patience_s: float
    is_naive: bool
    is_verbose: bool


class Schedule:
    def __init__(self, stage: Stage, cluster: Cluster, driver: Driver, options: Options) -> None:
        self.stage, self.cluster, self.driver, self.options = stage, cluster, driver, options
        self.slots = asyncio.Semaphore(options.jobs)
        self.verdicts: Counter[str] = Counter()

    async def run(self, scenarios: list[Scenario]) -> None:
        independent = [scenario for scenario in scenarios if scenario.cluster != "exclusive"]
        # Scenarios that start processes take longest, so they go first.
        independent.sort(key=lambda scenario: scenario.cluster == "shared" and not scenario.needs_own_driver)
        async with asyncio.TaskGroup() as group:
            for scenario in independent:
                group.create_task(self.judge(scenario))
        for scenario in scenarios:
            if scenario.cluster == "exclusive":
                await self.judge(scenario)
                await self.heal()

    async def heal(self) -> None:
        await self.cluster.start()
        for node in self.cluster.nodes:
            await self.cluster.ask("POST /v1/projections/accounts/resume", node=node)

    async def judge(self, scenario: Scenario) -> None:
        if missing := set(scenario.needs) - self.driver.capabilities:
            self.report("n/a", scenario, f"needs {', '.join(sorted(missing))}")
            return
        must_fail = self.options.is_naive and not scenario.naive_passes
        async with self.slots:
            began = time.monotonic()
            failure, details = await self.play(scenario, NAIVE_PATIENCE_S if must_fail else self.options.patience_s)
        note = f"{time.monotonic() - began:.1f} s" + (f"\n    {failure}" if failure else "")
        if must_fail:
            self.report("caught" if failure else "FAILED", scenario, note if failure else "the naive driver passes it")
        else:
            self.report("FAILED" if failure else "passed", scenario, note)
        if failure and self.options.is_verbose:
            print("".join(f"      {line}\n" for line in details), end="")

    async def play(self, scenario: Scenario, patience_s: float) -> tuple[Failure | None, list[str]]:
        async with contextlib.AsyncExitStack() as stack:
            cluster, driver = self.cluster, self.driver
            if scenario.cluster in ("single", "pair"):
                own = self.stage.cluster(1, scenario.principals, is_pair=scenario.cluster == "pair")
                cluster = await stack.enter_async_context(own)
            if scenario.needs_own_driver:
                driver = await stack.enter_async_context(self.stage.driver())
            proxy = await stack.enter_async_context(proxy_before(cluster, scenario.keep_alive))
            proxy.hides_leaders = scenario.hides_leaders
            play = Play(scenario, cluster, proxy, driver, patience_s)
            try:
                await play.run()
            except Failure as failure:
                return failure, play.details() + driver.log().splitlines()[-10:]
            except Exception as error:
                error.add_note(f"in the scenario {scenario.name}")
                raise
            return None, []

    def report(self, verdict: str, scenario: Scenario, note: str) -> None:
        self.verdicts[verdict] += 1
        print(f"{verdict:6} {scenario.name}: {note}", flush=True)


async def run_scenarios(stage: Stage, scenarios: list[Scenario], options: Options) -> bool:
    principals = [principal for scenario in scenarios for principal in scenario.principals]
    async with stage.driver() as driver, stage.cluster(3, principals) as cluster:
        schedule = Schedule(stage, cluster, driver, options)
        await schedule.run(scenarios)
    print("scenarios:", ", ".join(f"{count} {verdict}" for verdict, count in sorted(schedule.verdicts.items())))
    return not schedule.verdicts["FAILED"]
