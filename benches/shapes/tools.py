"""The programs that some shapes need besides Phalanx."""

import contextlib
import functools
import glob
import http.server
import os
import pwd
import shutil
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from queries import Failure, free_port

REPOSITORY = Path(__file__).resolve().parents[2]
START_SECONDS = 60


class Missing(Exception):
    """A tool is missing, so the shape is skipped."""


def find(name: str, *directories: str) -> str:
    if path := shutil.which(name, path=os.pathsep.join([*directories, os.environ["PATH"]])):
        return path
    raise Missing(f"{name} is not installed")


@functools.cache
def install(script: str) -> str:
    done = subprocess.run([REPOSITORY / script, "install"], check=False, capture_output=True, text=True)
    if done.returncode:
        raise Missing(f"`{script} install` has failed")
    return done.stdout.strip()


@functools.cache
def zod_module() -> str:
    """The TypeScript module of `make compare`, bundled with zod."""
    install("scripts/sdk")
    sdk = REPOSITORY / os.environ.get("SDK_TOOLS", f"{os.environ.get('CARGO_TARGET_DIR', 'target')}/tmp/sdk")
    command = [f"{sdk}/node_modules/.bin/esbuild", "bench/bank.ts", "--bundle", "--format=esm", "--minify"]
    return subprocess.check_output(command, cwd=sdk, text=True)


@contextlib.contextmanager
def serving(command: list[str], is_ready: list[str] | int, **options: Any) -> Iterator[None]:
    """Runs a server, from when a command succeeds or a port accepts connections."""
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, **options) as process:
        try:
            deadline = time.monotonic() + START_SECONDS
            while process.poll() is None and time.monotonic() < deadline:
                with socket.socket() as probe:
                    if not (
                        probe.connect_ex(("127.0.0.1", is_ready))
                        if isinstance(is_ready, int)
                        else subprocess.call(is_ready)
                    ):
                        break
                time.sleep(0.05)
            else:
                raise Failure(f"{command[0]} has not started")
            yield
        finally:
            process.send_signal(signal.SIGINT)
            process.wait()


@contextlib.contextmanager
def postgres(directory: Path) -> Iterator[str]:
    """Runs a new PostgreSQL, and gives its URL."""
    programs = Path(find("initdb", *glob.glob("/usr/lib/postgresql/*/bin"))).resolve().parent
    (home := directory / "postgres").mkdir()
    options: dict[str, Any] = {"cwd": home}
    if os.getuid() == 0:  # PostgreSQL refuses to run as root.
        options["user"] = pwd.getpwnam("nobody").pw_uid
        os.chown(home, options["user"], -1)
        directory.chmod(0o711)
    initialize = [f"{programs}/initdb", "--no-sync", "--auth=trust", "--username=postgres", "--encoding=UTF8", "data"]
    subprocess.check_output(initialize, **options)
    address = ["-h", "127.0.0.1", "-p", str(free_port())]
    is_ready = [f"{programs}/pg_isready", "--quiet", "--username=postgres", *address]
    with serving([f"{programs}/postgres", "-D", "data", "-k", "", *address], is_ready, **options):
        yield f"postgres://postgres@127.0.0.1:{address[-1]}/postgres"


def analyze(url: str) -> None:
    """Collects the planner's statistics, as autovacuum does within a minute."""
    subprocess.check_output([find("psql", *glob.glob("/usr/lib/postgresql/*/bin")), "-X", "-c", "ANALYZE", url])


@contextlib.contextmanager
def jetstream(directory: Path) -> Iterator[str]:
    """Runs a new NATS server with the stream and subject `events`, and gives its URL."""
    port, request = free_port(), '{"name": "events", "subjects": ["events"]}'
    with serving(
        [find("nats-server", "/usr/sbin"), "-js", "-sd", str(directory), "-a", "127.0.0.1", "-p", str(port)], port
    ):
        with socket.create_connection(("127.0.0.1", port)) as connection, connection.makefile() as lines:
            create = f"PUB $JS.API.STREAM.CREATE.events reply {len(request)}\r\n{request}\r\n"
            connection.sendall(f"CONNECT {{}}\r\nSUB reply 1\r\n{create}".encode())
            next(line for line in lines if line.startswith("MSG"))
        yield f"nats://127.0.0.1:{port}"


@contextlib.contextmanager
def receiver() -> Iterator[tuple[str, set[bytes]]]:
    """Runs a server that accepts every POST. Gives its URL, and the set of the bodies that it has received."""
    bodies: set[bytes] = set()

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self) -> None:
            bodies.add(self.rfile.read(int(self.headers["Content-Length"])))
            self.wfile.write(b"HTTP/1.1 204 No Content\r\n\r\n")

    class Server(http.server.ThreadingHTTPServer):
        request_queue_size = 1024

    with Server(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", bodies
        finally:
            server.shutdown()
