"""Judges a client library through its driver, against real nodes behind a fault proxy. See README.md."""

import argparse
import asyncio
import shlex
import signal
import sys
from pathlib import Path

from suite import scenario
from suite.endurance import run_endurance
from suite.schedule import Options, run_scenarios
from suite.stage import open_stage

MIN_DEPOSITS = 50


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help="run only the scenarios whose name contains one of these")
    parser.add_argument("--node", required=True, type=Path, help="the phalanx program")
    parser.add_argument("--driver", required=True, type=shlex.split, help="the command that starts the driver")
    parser.add_argument("--deposits", type=int, help="run the endurance test with so many deposits, and no scenario")
    parser.add_argument("--fast", action="store_true", help="leave out the scenarios that are marked slow")
    parser.add_argument("--sample", action="store_true", help="run only one or two scenarios of each file")
    parser.add_argument("--naive", action="store_true", help="expect failures, except where naive_passes is set")
    parser.add_argument("--jobs", type=int, default=8, help="scenarios that run at once (default 8)")
    parser.add_argument("--patience", type=float, default=40, help="seconds that one step may take (default 40)")
    parser.add_argument("--verbose", action="store_true", help="print the calls and requests of each failure")
    arguments = parser.parse_args()

    scenarios = scenario.load()
    for name in arguments.names:
        if not any(name in each.name for each in scenarios):
            parser.error(f"no scenario's name contains {name}")
    if arguments.deposits is not None and arguments.deposits < MIN_DEPOSITS:
        parser.error(f"--deposits must be at least {MIN_DEPOSITS}, or no fault would occur")
    scenarios = [each for each in scenarios if any(name in each.name for name in arguments.names or [""])]
    scenarios = [each for each in scenarios if not (arguments.fast and each.slow)]
    if arguments.sample:
        scenarios = scenario.sample(scenarios)
    options = Options(arguments.jobs, arguments.patience, arguments.naive, arguments.verbose)

    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    with open_stage(arguments.node.resolve(), arguments.driver) as stage:
        if arguments.deposits:
            return asyncio.run(run_endurance(stage, arguments.deposits, arguments.naive))
        return asyncio.run(run_scenarios(stage, scenarios, options))


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
