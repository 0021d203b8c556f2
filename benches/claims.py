"""Compares the cost of claims read from a view and claims carried in a JWT: see docs/security/teams.md.

The two setups are measured alternately on one node. This script needs Linux and `openssl`.
"""

import argparse
import base64
import json
import os
import random
import re
import selectors
import socket
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

from queries import Node, running

MANUAL = Path(__file__).parent.parent / "docs/security/teams.md"
MODULE = Path(__file__).parent.parent / "tests/cluster/claims/teams.js"
ISSUER = "https://id.example.com"
CONNECTIONS = 64
# Each kind of token needs a warm-up after idling while the other was measured.
WARMUP_SECONDS = 1
WORKLOADS = {
    "commands": ("POST /v1/aggregates/document/{team}!a/commands/Write", '{"text":"a"}'),
    "rows": ("GET /v1/views/documents/{team}!a", ""),
}


def example(language: str) -> str:
    return MANUAL.read_text().split(f"```{language}\n")[1].split("```")[0]


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def openssl(directory: Path, arguments: str) -> bytes:
    return subprocess.check_output(["openssl", *arguments.split()], cwd=directory)


def configure(directory: Path) -> None:
    """Configures two roles: `person` reads its teams from the view, and `own` reads them from its token."""
    openssl(directory, "genpkey -algorithm ed25519 -out key.pem")
    public = openssl(directory, "pkey -in key.pem -pubout -outform DER")[-32:]
    keys, policy = directory / "keys.json", directory / "policy.toml"
    keys.write_text(json.dumps({"keys": [{"kty": "OKP", "crv": "Ed25519", "x": encode(public)}]}))
    own = example("toml").split("[roles.person]")[1].replace("claim:teams", "claim:own")
    overlap = "allow_overlaps = [['{claim:teams}!*', '{claim:own}!*']]\n"
    policy.write_text(f"{overlap}{example('toml')}[roles.own]{own}[roles.admin]\nallow = ['*']\n")
    os.environ["PHALANX__AUTH__POLICY_FILE"] = str(policy)
    os.environ["PHALANX__AUTH__ISSUERS"] = f"[{{url = '{ISSUER}', audience = 'phalanx', jwks_file = '{keys}'}}]"


def bearer(directory: Path, name: str, role: str) -> str:
    claims = {"iss": ISSUER, "aud": "phalanx", "exp": int(time.time()) + 86_400, "sub": name}
    parts = [{"alg": "EdDSA"}, {**claims, "roles": [role], "own": [name]}]
    message = ".".join(encode(json.dumps(part).encode()) for part in parts)
    (directory / "message").write_text(message)
    return f"Bearer {message}.{encode(openssl(directory, 'pkeyutl -sign -inkey key.pem -rawin -in message'))}"


def request(workload: str, team: str, authorization: str) -> bytes:
    line, body = WORKLOADS[workload]
    head = f"{line.format(team=team)} HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: {authorization}\r\n"
    return f"{head}Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()


def receive(connection: socket.socket) -> None:
    answer = b""
    while piece := connection.recv(65_536):
        answer += piece
        head, _, body = answer.partition(b"\r\n\r\n")
        length = re.search(rb"content-length: (\d+)", head, re.IGNORECASE)
        if length and len(body) >= int(length[1]):
            break
    if not answer.startswith(b"HTTP/1.1 200"):
        raise SystemExit(f"unexpected answer: {answer!r}")


def load(node: Node, requests: list[bytes], seconds: float) -> tuple[float, float]:
    """Sends requests for `seconds`. Returns requests per second, and the node's CPU microseconds per request."""
    connections = [socket.create_connection(("127.0.0.1", node.connection.port)) for _ in range(CONNECTIONS)]
    began, used_us, count = time.monotonic(), node.processor_us(), 0
    with selectors.DefaultSelector() as selector:
        for connection in connections:
            selector.register(connection, selectors.EVENT_READ, connection)
            connection.sendall(random.choice(requests))
        while selector.get_map():
            for key, _ in selector.select():
                receive(key.data)
                count += 1
                if time.monotonic() - began < seconds:
                    key.data.sendall(random.choice(requests))
                else:
                    selector.unregister(key.data).data.close()
    return count / (time.monotonic() - began), (node.processor_us() - used_us) / count


def compare(node: Node, own: list[bytes], viewed: list[bytes], rounds: int, seconds: float) -> str:
    def measure(requests: list[bytes]) -> tuple[float, float]:
        load(node, requests, WARMUP_SECONDS)
        return load(node, requests, seconds)

    pairs = [(measure(own), measure(viewed)) for _ in range(rounds)]
    ratios = [view[0] / jwt[0] for jwt, view in pairs]
    text = f"ratio {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
    for side, name in enumerate(("JWT", "view")):
        rate, cost_us = (statistics.median(pair[side][at] for pair in pairs) for at in (0, 1))
        text += f"; {name}: {rate:.0f}/s at {cost_us:.0f} us of CPU"
    return text


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument(
        "--principals", type=int, default=100, help="number of users, each with a team and one document"
    )
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=3, help="duration of each measurement")
    options = parser.parse_args()
    names = [f"p{number}" for number in range(options.principals)]
    with tempfile.TemporaryDirectory() as temporary:
        directory = Path(temporary)
        configure(directory)
        tokens = [{name: bearer(directory, name, role) for name in names} for role in ("own", "person")]
        with running(options.binary, "sqlite", directory) as node:
            node.headers["Authorization"] = bearer(directory, "root", "admin")
            node.ask("/v1/modules/teams", "PUT", MODULE.read_text(), "text/javascript")
            for name in names:
                node.ask(f"/v1/aggregates/team/{name}/commands/Add", "POST", json.dumps({"person": name}))
                node.ask(f"/v1/aggregates/document/{name}!a/commands/Write", "POST", '{"text":"a"}')
            for workload in WORKLOADS:
                own, viewed = ([request(workload, *caller) for caller in side.items()] for side in tokens)
                print(f"{workload}: {compare(node, own, viewed, options.rounds, options.seconds)}")


if __name__ == "__main__":
    main()
