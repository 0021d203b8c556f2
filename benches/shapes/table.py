"""Runs the chosen shapes with each binary at both sizes, and prints the table."""

import argparse
import atexit
import http.client
import re
import resource
import signal
import socket
import subprocess
import tempfile
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path

from queries import Failure

from .run import CLUSTER, MODULE, POSTGRES, RUST, TIMEOUT_SECONDS, Run
from .shape import Fixture, Result, Shape
from .tools import Missing
from .usage import Usage

FIGURES = ("processor ms", "written kB", "memory MiB", "elapsed ms")
PROBLEMS = (Missing, Failure, OSError, LookupError, http.client.HTTPException, subprocess.SubprocessError)

# A shape's result if it has one, and what went wrong.
Outcome = tuple[Result | None, str]


def describe(error: BaseException) -> str:
    text = " ".join(str(error).split())[:400]
    return f"SKIPPED: {text}" if isinstance(error, Missing) else f"FAILED: {text or repr(error)}"


def attempt(run: Run, shape: Shape) -> Outcome:
    try:
        with run.held:
            shape.step(run)
    except PROBLEMS as error:
        return None, describe(error)
    assert run.used, "a shape must measure something"
    each = Usage(*(total / run.count for total in run.used))._replace(memory_mib=run.used.memory_mib)
    return Result(each, run.count), f"FAILED: {run.failed} requests had to be repeated" if run.failed else ""


def measure(
    options: argparse.Namespace, binary: str, variant: str, size: int, fixture: Fixture, shapes: Collection[Shape]
) -> list[Outcome]:
    directory = tempfile.TemporaryDirectory(prefix="shapes-", dir=options.scratch_dir)
    run = Run(str(Path(binary).resolve()), variant, size, options.seconds, Path(directory.name))
    with directory, run.servers, run.processes:
        try:
            run.start()
            fixture.prepare(run)
        except PROBLEMS as error:
            return [(None, describe(error))] * len(shapes)
        return [attempt(run, shape) for shape in shapes]


def rounded(value: float) -> str:
    return f"{value:.0f}" if value >= 100 or value < 0.005 else f"{value:.1f}" if value >= 10 else f"{value:.2f}"


def cells(shape: Shape, binaries: Sequence[Sequence[Outcome]]) -> Iterator[str]:
    """Each figure for each binary. Later binaries have their ratio to the first, at the larger size."""
    first = binaries[0][1][0]
    for figure in range(len(FIGURES)):
        for number, ((usual, _), (large, _)) in enumerate(binaries):
            text = " > ".join(rounded(result.each[figure]) if result else "-" for result in (usual, large))
            if usual and large and list(shape.marks(usual, large))[figure]:
                text += " !"
            if number and first and large and first.each[figure] > 0:
                text += f" {large.each[figure] / first.each[figure]:.2f}x"
            yield text


def print_row(name: str, size: str, figures: Sequence[str], note: str = "") -> None:
    binaries = len(figures) // len(FIGURES)
    padded = (text.ljust(22 if column % binaries else 16) for column, text in enumerate(figures))
    print(" | ".join([name.ljust(37), size.ljust(18), *padded, note]).rstrip(), flush=True)


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="shapes", description=__doc__)
    parser.add_argument("binaries", nargs="+", help="ratios refer to the first")
    parser.add_argument("--only", default="", help="a regular expression for names such as rooms/append/module")
    parser.add_argument("--scale", type=float, default=1, help="multiplies all sizes")
    parser.add_argument("--seconds", type=float, default=0.5, help="how long a short operation is repeated")
    parser.add_argument("--scratch-dir", default="/var/tmp", help="must be on a disk, or no bytes are counted")
    parser.add_argument("--list", action="store_true", help="prints the names, and runs nothing")
    return parser.parse_args()


def main(fixtures: Sequence[Fixture]) -> None:
    options = arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    socket.setdefaulttimeout(TIMEOUT_SECONDS)
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    groups = [
        (fixture, variant, shapes)
        for fixture in fixtures
        for variant in (RUST, MODULE, POSTGRES, CLUSTER)
        if (shapes := fixture.chosen(variant, re.compile(options.only)))
    ]
    if not groups:
        raise SystemExit(f"no shape matches {options.only}")
    if options.list:
        return print(*(name for _, _, shapes in groups for name in shapes), sep="\n")
    labels = [f"{chr(ord('A') + number)}: " for number in range(len(options.binaries))]
    print(*(label + binary for label, binary in zip(labels, options.binaries)), sep="\n")
    print("Each figure is for one operation, at the usual size > at ten times it. ! grows faster than declared.")
    print_row("shape", "usual size", [label + figure for figure in FIGURES for label in labels])
    problems: list[str] = []
    atexit.register(lambda: print(*problems, sep="\n"))  # Also after Ctrl-C.
    for fixture, variant, shapes in groups:
        usual = max(1, round(fixture.size * options.scale))
        measured = [
            zip(*[measure(options, binary, variant, size, fixture, shapes.values()) for size in (usual, usual * 10)])
            for binary in options.binaries
        ]
        for (name, shape), *binaries in zip(shapes.items(), *measured):
            notes: dict[str, None] = {}
            for label, outcomes in zip(labels, binaries):
                for size, (_, problem) in zip((usual, usual * 10), outcomes):
                    if problem:
                        notes[label + problem.split(":")[0]] = None
                        problems.append(f"{problem} ({label}{name} at {size})")
            print_row(name, f"{usual} {fixture.unit}", list(cells(shape, binaries)), " ".join(notes))
    if any(problem.startswith("FAILED") for problem in problems):
        raise SystemExit(1)
