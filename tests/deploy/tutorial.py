"""Follows docs/tutorial.md, and tries the Dockerfile of a new project. `image.py` stands in for Docker.

    tutorial.py edits                            the edits lead to tests/library/tutorial
    tutorial.py record                           writes that directory anew
    tutorial.py image BINARY HTTP CLUSTER        the Dockerfile, with BINARY in place of what cargo would build
    tutorial.py follow BINARY HTTP CLUSTER HOOK TARGET
                                                 every step as it stands, compiling into the directory TARGET

HTTP, CLUSTER and HOOK are free addresses on loopback.
"""

import os
import re
import select
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from contextlib import closing, suppress
from pathlib import Path

from image import stages
from nodes import ROOT
from tutorial_page import Command, Edit, steps

# The first build compiles every dependency, and RocksDB too where there is no prebuilt one.
BUILD_TIMEOUT_S = 7200
TIMEOUT_S = 120

# Variables of the outer cargo run. `CI` would keep the project's tests from recording shapes.
NOT_INHERITED = re.compile(r"CARGO_(PKG|MANIFEST|BIN|BUILD)_.*|OUT_DIR|RUST_TEST_.*|PHALANX_.*|OTEL_.*|FAILPOINTS|CI")


def write_script(path: Path, text: str) -> None:
    path.write_text(f"#!/bin/sh -e\n{text}\n")
    path.chmod(0o755)


class Terminals:
    """The reader's two terminals: a shell, and one for the node."""

    def __init__(self, work: Path, binary: str, http: str, cluster: str, target: str) -> None:
        self.work, self.url, self.outputs = work, f"http://{http}", 0
        (work / "bin").mkdir()
        stand_in = shlex.join([sys.executable, "-B", str(ROOT / "tests/deploy/image.py")])
        write_script(work / "bin/docker", f'exec {stand_in} "$@"')
        # The tutorial creates its project beside the checkout, so start in a fake checkout.
        checkout = work / "phalanx"
        (checkout / "target/release").mkdir(parents=True)
        (checkout / "target/release/phalanx").symlink_to(Path(binary).resolve())
        (checkout / "Cargo.toml").symlink_to(ROOT / "Cargo.toml")
        self.environment = {name: value for name, value in os.environ.items() if not NOT_INHERITED.fullmatch(name)} | {
            "PATH": f"{work / 'bin'}:{Path(sys.executable).parent}:{os.environ['PATH']}",
            "IMAGES": str(work / "images"),
            "PHALANX_URL": self.url,
            "PHALANX__HTTP__LISTEN": http,
            "PHALANX__CLUSTER__LISTEN": cluster,
            "CARGO_TARGET_DIR": target,
            "CARGO_NET_OFFLINE": "true",
            "CARGO_INCREMENTAL": "0",
            "CARGO_PROFILE_DEV_DEBUG": "false",
            "no_proxy": "127.0.0.1",
        }
        self.node: subprocess.Popen[bytes] | None = None
        self.shell = self.spawn(["-uo", "pipefail"], checkout, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)

    def spawn(self, arguments: list[str], directory: Path | str, **options: object) -> subprocess.Popen[bytes]:
        command = ["bash", *arguments]
        return subprocess.Popen(command, cwd=directory, env=self.environment, start_new_session=True, **options)

    def close(self) -> None:
        for process in filter(None, [self.node, self.shell]):
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def new_output(self) -> Path:
        self.outputs += 1
        return self.work / f"output-{self.outputs}"

    def in_shell(self, text: str) -> tuple[int, str]:
        output = self.new_output()
        self.shell.stdin.write(f"{{ {text}\n}} </dev/null >{shlex.quote(str(output))} 2>&1; echo $?\n".encode())
        timeout = BUILD_TIMEOUT_S if re.search(r"\b(cargo|docker|phalanx new|setup-rocksdb)\b", text) else TIMEOUT_S
        status = select.select([self.shell.stdout], [], [], timeout)[0] and self.shell.stdout.readline()
        assert status, f"no end of: {text}\n{output.read_text()}"
        return int(status), output.read_text()

    def is_ready(self) -> bool:
        with suppress(OSError):
            urllib.request.build_opener(urllib.request.ProxyHandler({})).open(self.url + "/readyz", timeout=10).close()
            return True
        return False

    def stop_node(self) -> None:
        if self.node:
            self.node.send_signal(signal.SIGINT)
            assert self.node.wait(TIMEOUT_S) == 0, self.log.read_text()
            self.node = None

    def in_second_terminal(self, text: str) -> tuple[int, str]:
        """Starts the command, and waits until it exits or its node is serving."""
        self.stop_node()
        self.log = self.new_output()
        with self.log.open("wb") as log:
            directory = self.in_shell("pwd")[1].strip()
            self.node = self.spawn(["-c", f"exec {text}"], directory, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        deadline = time.monotonic() + (BUILD_TIMEOUT_S if text.startswith("cargo") else TIMEOUT_S)
        while (status := self.node.poll()) is None and not self.is_ready():
            assert time.monotonic() < deadline, f"not ready: {text}\n{self.log.read_text()}"
            time.sleep(0.2)
        if status is not None:
            self.node = None
        return status or 0, self.log.read_text()

    def run(self, text: str, *shown: str, fails: bool = False) -> None:
        command = Command(text, list(shown), fails)
        terminal = self.in_second_terminal if re.match("(cargo|docker) run ", text) else self.in_shell
        # A view, a timer and a webhook may lag, so a read is repeated.
        is_read = shown and re.match("(curl|cat) ", text) and "--json" not in text
        deadline = time.monotonic() + (TIMEOUT_S if is_read else 0)
        status, output = terminal(text)
        while not command.is_shown(output) and time.monotonic() < deadline:
            time.sleep(0.2)
            status, output = terminal(text)
        log = self.log.read_text()[-4000:] if self.node else ""
        assert bool(status) == fails and command.is_shown(output), f"{command}\nstatus {status}\n{output}\n{log}"


def finished_files(work: Path) -> dict[Path, str]:
    project = shutil.copytree(ROOT / "examples/guest-list", work / "project", ignore=shutil.ignore_patterns("target"))
    edits = [step for step in steps({}) if isinstance(step, Edit)]
    for edit in edits:
        edit.apply(project)
    sources = {project / edit.file for edit in edits if edit.file.endswith(".rs")}
    return {ROOT / "tests/library/tutorial" / source.name: source.read_text() for source in sources}


def edits(work: Path) -> None:
    recorded = {path: path.read_text() for path in (ROOT / "tests/library/tutorial").iterdir()}
    assert finished_files(work) == recorded, "the page leads to other code: run tests/deploy/tutorial.py record"


def record(work: Path) -> None:
    for path, text in finished_files(work).items():
        path.write_text(text)


def image(work: Path, binary: str, http: str, cluster: str) -> None:
    ours, theirs = (stages(ROOT / it / "Dockerfile")["image"] for it in ["config/docker", "examples/guest-list"])
    assert all(it in theirs for it in ours if it[0] not in ["COPY", "CMD"]), "the images differ"
    (work / "target/debug").mkdir(parents=True)
    (work / "target/debug/shop").symlink_to(Path(binary).resolve())
    with closing(Terminals(work, binary, http, cluster, str(work / "target"))) as terminals:
        # A fake cargo that only checks that the path dependencies exist.
        paths = """$(sed -n 's/^phalanx.* path = "\\([^"]*\\)".*/\\1/p' Cargo.toml)"""
        write_script(work / "bin/cargo", f'for path in {paths}; do ls "$path/Cargo.toml"; done')
        run = terminals.run
        run("PATH=$PWD/target/release:$PATH; export ROCKSDB_COMPILE=1; cd ..")
        run("mkdir -p from-git old/actors && touch old/Cargo.toml old/actors/Cargo.toml")
        run("(cd from-git && phalanx new shop --git file:///phalanx.git && cd shop && docker build --tag shop .)")
        run("grep -c 'git = \"file:///phalanx.git\"' images/shop/build/source/Cargo.toml", "2")

        run("phalanx new shop --path old && mv old moved && cd shop")
        run("mkdir secrets data && touch secrets/key my.token data/lock")
        run("docker build --tag shop .", "pass it as --build-context", fails=True)
        run("docker build --build-context phalanx=../moved --tag shop .", "moved/actors/Cargo.toml")
        copied = set(os.listdir(work / "images/shop/build/source"))
        assert "src" in copied and not copied & {"secrets", "my.token", "data"}, copied

        account = f"{terminals.url}/v1/aggregates/account/a-1"
        start = f"docker run --publish {http}:8080 --volume data:/var/lib/phalanx --env PHALANX__AUTH__OPEN=true shop"
        run(start)
        body = '{"owner": "ada", "currency": "EUR"}'
        run(f"curl -H 'Content-Type: application/json' --data '{body}' {account}/commands/OpenAccount")
        terminals.stop_node()
        # A new image finds the data in the volume.
        run("docker build --build-context phalanx=../moved --tag shop .")
        run(start)
        run(f"curl {account}/events", '"owner":"ada"')
        terminals.stop_node()


def follow(work: Path, binary: str, http: str, cluster: str, hook: str, target: str) -> None:
    project = work / "guest-list"
    host, port = hook.split(":")
    addresses = {"127.0.0.1:8080": http, "127.0.0.1:9000": hook, '("127.0.0.1", 9000)': f'("{host}", {port})'}
    with closing(Terminals(work, binary, http, cluster, target)) as terminals:
        for step in steps(addresses):
            if isinstance(step, Edit):
                step.apply(project)
                continue
            terminals.run(step.text, *step.shown, fails=step.fails)
            if "phalanx new" in step.text:
                # Our versions of the dependencies are downloaded already.
                shutil.copy(ROOT / "Cargo.lock", project)
                terminals.run("./setup-rocksdb")
        terminals.stop_node()


def main(check: str, *arguments: str) -> None:
    with tempfile.TemporaryDirectory() as work:
        {"edits": edits, "record": record, "image": image, "follow": follow}[check](Path(work).resolve(), *arguments)


if __name__ == "__main__":
    main(*sys.argv[1:])
