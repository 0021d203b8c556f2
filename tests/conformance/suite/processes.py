"""Ports and child processes that collide with no other test and do not outlive the runner."""

import random
import shutil
import socket

from .wire import HOST

# A command prefix that kills the child when the runner dies.
DIE_WITH_PARENT = ["setpriv", "--pdeathsig=KILL"] if shutil.which("setpriv") else []
CLAIMS: list[socket.socket] = []


def free_port() -> int:
    """Claims a port as tests/harness does: below the ephemeral range, by holding the UDP port of that number."""
    for port in random.sample(range(20_000, 32_000), 1000):
        claim = socket.socket(type=socket.SOCK_DGRAM)
        try:
            claim.bind((HOST, port))
            with socket.socket() as probe:
                probe.bind((HOST, port))
        except OSError:
            claim.close()
            continue
        CLAIMS.append(claim)
        return port
    raise OSError("no port between 20000 and 32000 is free")
