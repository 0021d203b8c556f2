"""Runs the application of docs/clients/python.md under uvicorn, for two users of a node with a policy."""

import argparse
import asyncio
import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import httpx

from manual import TIMEOUT_S, wait_until_ready
from suite.cluster import token_of
from suite.matching import expect
from suite.processes import DIE_WITH_PARENT, free_port
from suite.stage import Stage, open_stage

ROOT = Path(__file__).resolve().parents[2]


def wait_for_balances(lines: Iterator[str], balances: dict[str, int]) -> None:
    for line in filter(None, lines):
        rows = json.loads(line.removeprefix("data: "))["rows"] or []
        expect("the rows", {"EACH": {"id": {"ANY": list(balances)}}}, rows)
        if {row["id"]: row["balance_cents"] for row in rows} == balances:
            return
    sys.exit(f"the stream ended before {balances}")


def visit(url: str) -> None:
    ada, bob, stranger = (
        httpx.Client(base_url=url, headers={"Authorization": f"Bearer {token_of(name, 'first')}"}, timeout=TIMEOUT_S)
        for name in ("ada", "bob", "stranger")
    )
    expect("a stranger's status", 401, stranger.get("/accounts").status_code)
    expect("the same for a stream", 401, stranger.get("/accounts/live").status_code)
    expect("a bad cookie's status", 200, ada.get("/accounts", headers={"Cookie": "positions=x"}).status_code)
    with ada.stream("GET", "/accounts/live") as hers, bob.stream("GET", "/accounts/live") as his:
        for user, lines, account in ((ada, hers.iter_lines(), "ada-1"), (bob, his.iter_lines(), "bob-1")):
            wait_for_balances(lines, {account: 0})
            for target, status in ((account, 200), (account, 200), ("absent", 422)):
                key = {"Idempotency-Key": account}
                answer = user.post(f"/accounts/{target}/deposits", json={"amount_cents": 5}, headers=key)
                expect(answer.text, status, answer.status_code)
            expect("the accounts", [{"id": account, "balance_cents": 5}], user.get("/accounts").json())
            wait_for_balances(lines, {account: 5})


async def serve(stage: Stage) -> None:
    async with stage.cluster(1, ["ada", "bob"]) as cluster:
        for name in cluster.principals:
            await cluster.open_account(f"{name}-1", name)
        page = (ROOT / "docs/clients/python.md").read_text(encoding="utf-8")
        program = "\n".join(re.findall(r"^```python\n(.*?)^```", page, re.MULTILINE | re.DOTALL))
        (stage.directory / "app.py").write_text(program.replace(":8080", f":{cluster.nodes[0].port}"))
        await asyncio.to_thread(run_application, stage.directory, free_port())


def run_application(directory: Path, port: int) -> None:
    command = [*DIE_WITH_PARENT, sys.executable, "-m", "uvicorn", "app:app", "--port", str(port)]
    with subprocess.Popen(command, cwd=directory) as server:
        try:
            wait_until_ready(f"http://127.0.0.1:{port}", "/openapi.json")
            visit(f"http://127.0.0.1:{port}")
        finally:
            server.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--node", required=True, type=Path, help="the phalanx program")
    os.environ["no_proxy"] = "127.0.0.1"
    with open_stage(parser.parse_args().node.resolve(), []) as stage:
        asyncio.run(serve(stage))


if __name__ == "__main__":
    main()
