"""Talks to nodes that use the files of config/make-secrets."""

import json
import ssl
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def until(what: str, check: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while not check():
        assert time.monotonic() < deadline, f"waited in vain for: {what}"
        time.sleep(0.2)


class Client:
    def __init__(self, secrets: Path, check_hostname: bool = True) -> None:
        self.secrets = secrets
        context = ssl.create_default_context(cafile=secrets / "nodes/ca.crt")
        context.check_hostname = check_hostname
        handlers = urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
        self.opener = urllib.request.build_opener(*handlers)

    def token(self, role: str) -> str:
        return (self.secrets / f"{role}.token").read_text().strip()

    def send(
        self, url: str, body: object = None, role: str | None = "admin", method: str | None = None
    ) -> tuple[int, str]:
        """The status and the body; status 0 if there is no answer."""
        headers = {"Content-Type": "application/json", "Phalanx-Justification": "operator"}
        if role:
            headers["Authorization"] = f"Bearer {self.token(role)}"
        data = None if body is None else json.dumps(body).encode()
        try:
            with self.opener.open(urllib.request.Request(url, data, headers, method=method), timeout=30) as answer:
                return answer.status, answer.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()
        except OSError as error:
            return 0, str(error)

    def open_account(self, node: str, name: str) -> None:
        account = f"{node}/v1/aggregates/account/{name}"

        def is_open() -> bool:
            self.send(f"{account}/commands/OpenAccount", {"owner": name, "currency": "EUR"})
            return self.has_account(node, name)

        until(f"the account {name}", is_open)

    def has_account(self, node: str, name: str) -> bool:
        return f'"owner":"{name}"' in self.send(f"{node}/v1/aggregates/account/{name}")[1]
