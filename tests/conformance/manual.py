"""Runs the examples of docs/clients.md with the installed libraries, each language against a node of its own.

A language's blocks form one program, whose output must be what its `prints:` comments say. The TypeScript block that
begins with `// In a page.` runs in Chromium.
"""

import argparse
import contextlib
import os
import re
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from suite.processes import DIE_WITH_PARENT, free_port
from suite.stage import open_stage

HERE = Path(__file__).resolve().parent
PAGE = (HERE.parents[1] / "docs/clients.md").read_text(encoding="utf-8")
IN_A_PAGE = "// In a page."
TIMEOUT_S = 180
# Generating a client is CPU-bound, and takes ten times as long beside other tests.
PROGRAM_TIMEOUT_S = 600


def blocks(language: str, url: str) -> list[str]:
    found = re.findall(rf"^```{language}\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)
    return [block.replace("http://127.0.0.1:8080", url) for block in found]


def run(folder: Path, *command: str | Path) -> str:
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=PROGRAM_TIMEOUT_S, check=False)
    if done.returncode != 0:
        sys.exit(f"{command} has failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def compare(program: str, output: str) -> None:
    shown = re.findall(r"prints: (.*)", program)
    if not shown or output.splitlines() != shown:
        sys.exit(f"the page shows {shown}, but its program prints {output.splitlines()}")
    print("printed as shown:", shown)


@contextlib.contextmanager
def node_for(binary: Path, origin: str, program: str) -> Iterator[str]:
    """Starts a node, runs the manual's shell commands that `program` needs, and yields the node's URL."""
    port = free_port()
    url = f"http://127.0.0.1:{port}"
    with tempfile.TemporaryDirectory() as data:
        settings = {
            "PHALANX__NODE__DATA_DIR": data,
            "PHALANX__HTTP__LISTEN": f"127.0.0.1:{port}",
            "PHALANX__HTTP__ALLOWED_ORIGINS": origin,
            "PHALANX__CLUSTER__LISTEN": f"127.0.0.1:{free_port()}",
            "PHALANX__JOURNAL__RESERVE_FREE_BYTES": "0",
            "PHALANX__MODULES__SAMPLES": "true",
            "PHALANX__LOG__LEVEL": "error",
        }
        with subprocess.Popen([*DIE_WITH_PARENT, binary, "serve"], env=os.environ | settings) as node:
            try:
                wait_until_ready(url)
                for line in "".join(blocks("sh", url)).splitlines():
                    if line.startswith((program, "phalanx ")):
                        run(Path.cwd(), "sh", "-c", line)
                yield url
            finally:
                node.kill()


def wait_until_ready(url: str, path: str = "/readyz") -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError), urllib.request.urlopen(url + path, timeout=5):
            return
        time.sleep(0.1)
    sys.exit(f"{url} did not become ready")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--node", required=True, type=Path, help="the phalanx program")
    parser.add_argument("--home", required=True, type=Path, help="the directory that `scripts/clients install` prints")
    arguments = parser.parse_args()
    binary, home = arguments.node.resolve(), arguments.home.resolve()

    with open_stage(binary, []) as stage:
        project = stage.directory / "drivers/manual"
        programs = project / "node_modules/.bin"
        programs.mkdir(parents=True)
        (project / "package.json").write_text('{"type": "module"}')
        (programs / "phalanx").symlink_to(binary)
        for tool in ("openapi-typescript", "tsc"):
            (programs / tool).symlink_to(home / "build/typescript/node_modules/.bin" / tool)
        for package in ("phalanx-client", "playwright-core"):
            (project / "node_modules" / package).symlink_to(home / "npm/node_modules" / package)
        os.environ.update(PATH=f"{programs}:{home}/tools/bin:{os.environ['PATH']}", no_proxy="127.0.0.1")
        os.chdir(project)

        with node_for(binary, stage.origin, "npx ") as url:
            script = "\n".join(block for block in blocks("ts", url) if not block.startswith(IN_A_PAGE))
            (page,) = (block for block in blocks("ts", url) if block.startswith(IN_A_PAGE))
            (project / "script.ts").write_text(script)
            (project / "page.ts").write_text(page)
            run(project, "tsc", "--strict", "--target", "es2022", "--module", "nodenext", "script.ts", "page.ts")
            compare(script, run(project, "node", "script.js"))
            compare(page, run(project, "node", HERE / "manual_page.mjs", f"{stage.origin}/manual/"))

        with node_for(binary, stage.origin, "openapi-python-client ") as url:
            script = "\n".join(blocks("python", url))
            (project / "script.py").write_text(script)
            # The generated models need the generator's dependencies, which are beside the tools.
            (tools,) = (home / "tools/lib").glob("*/site-packages")
            os.environ["PYTHONPATH"] = str(tools)
            compare(script, run(project, home / "python/bin/python", "script.py"))


if __name__ == "__main__":
    main()
