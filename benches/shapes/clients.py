"""The client libraries, whose own processes count too. Their programs do each task that they read from a line."""

import functools
import os
import select
import shutil
import subprocess
from pathlib import Path

from . import tools
from .accounts import open_bank, subscribe
from .run import PROGRAMS, RUST, TIMEOUT_SECONDS, Run, expect
from .shape import LINEAR, fixture

# The tasks that count all events come before those that add some.
TASKS = ("rows", "events", "worker", "send", "batch", "watch", "live")


@fixture(500, "accounts", on=[RUST])
def python(run: Run) -> None:
    tools.install("scripts/clients")
    open_bank(run)
    subscribe(run, "worker")


@fixture(500, "accounts", on=[RUST])
def typescript(run: Run) -> None:
    python.prepare(run)
    (run.directory / "node_modules").symlink_to(Path(tools.install("scripts/clients"), "npm/node_modules"))
    shutil.copy(PROGRAMS / "client.mjs", run.directory)


def perform(run: Run, language: str, task: str) -> None:
    interpreter = f"{tools.install('scripts/clients')}/python/bin/python"
    programs = {"python": [interpreter, f"{PROGRAMS}/client.py"], "typescript": ["node", f"{run.directory}/client.mjs"]}
    command, pipe = [*programs[language], run.url, str(run.size)], subprocess.PIPE
    variables = {"PATH": os.environ["PATH"]}  # No proxy is named.
    process = run.held.enter_context(subprocess.Popen(command, stdin=pipe, stdout=pipe, env=variables, text=True))
    run.held.callback(process.kill)
    assert process.stdin and process.stdout
    expect(process.stdout.readline(), "ready\n")
    with run.measured():
        print(task, file=process.stdin, flush=True)
        expect(
            bool(select.select([process.stdout], [], [], TIMEOUT_SECONDS)[0]) and process.stdout.readline(), "true\n"
        )


for library, tasks in ((python, TASKS), (typescript, (*TASKS, "queue"))):
    for task in tasks:
        library.shape(LINEAR, name=task)(functools.partial(perform, language=library.prepare.__name__, task=task))

FIXTURES = [python, typescript]
