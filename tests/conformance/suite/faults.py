"""What the proxy records of a request, and the faults that it can apply to one."""

import asyncio
import json
import re
import time
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import parse_qsl, unquote

from .matching import matches
from .wire import Head, parse_json

Record = dict[str, Any]

ROUTES = {
    "command": r"aggregates/[^/]+/[^/]+/commands/[^/]+",
    "batch": r"commands",
    "transaction": r"transactions(/[^/]+)?",
    "state": r"aggregates/[^/]+/[^/]+",
    "watch": r"aggregates/[^/]+/[^/]+/watch",
    "events": r"events",
    "live": r"live",
    "changes": r"views/[^/]+/changes",
    "row": r"views/[^/]+/[^/]+",
    "list": r"views/[^/]+",
    "pull": r"subscriptions/[^/]+/pull",
    "extend": r"subscriptions/[^/]+/extend",
    "ack": r"subscriptions/[^/]+/ack",
}
REQUEST_FAULTS = ("drop", "hold", "reply", "lose_reply", "replace_reply", "hold_reply", "truncate", "rewrite")
MESSAGE_FAULTS = ("cut", "split", "silence", "inject", "rewrite_message")


def record_of(node: int, head: Head, body: bytes) -> Record:
    method, target, _ = head.line.split(" ")
    path, _, query = target.partition("?")
    parameters = parse_qsl(query)
    parsed = parse_json(body)
    record: Record = {
        "node": node,
        "route": next((name for name, form in ROUTES.items() if re.fullmatch(f"/v1/{form}", path)), "other"),
        "method": method,
        "path": unquote(path),
        "query": dict(parameters),
        "after": [position for name, value in parameters if name == "after" for position in value.split(",")],
        "key": head.headers.get("idempotency-key"),
        "token": head.headers.get("authorization", "").removeprefix("Bearer "),
        "headers": head.headers,
        "body": parsed,
        "text": body.decode(errors="replace"),
        "bytes": len(body),
        "open": True,
        "messages": 0,
        "started_s": time.monotonic(),
    }
    if record["route"] == "batch" and isinstance(parsed, dict):
        record["aggregates"] = sorted({item.get("aggregate_id") for item in parsed.get("commands", [])})
    if record["route"] == "live" and isinstance(parsed, dict):
        floors = [cursor.partition("/")[0] for cursor in parsed.get("cursors", {}).values()]
        floors += [dict(parse_qsl(it.partition("?")[2])).get("after", "") for it in parsed["queries"].values()]
        record["after"] = ",".join(floors).split(",")
    return record


@dataclass
class Fault:
    """Applies to the next `times` requests that match `on`, or to their stream's messages that contain `at`."""

    kind: str
    on: Any = field(default_factory=dict)
    times: float = 1
    name: str = ""
    at: str = ""
    status: int = 503
    code: str = ""
    problem: dict[str, Any] = field(default_factory=dict)
    text: str = ""
    body: Any = None
    headers: dict[str, str] = field(default_factory=dict)
    replace: dict[str, str] = field(default_factory=dict)
    cleared: asyncio.Event = field(default_factory=asyncio.Event)

    def __post_init__(self) -> None:
        if self.kind not in REQUEST_FAULTS + MESSAGE_FAULTS:
            raise ValueError(f"there is no fault {self.kind}")

    def takes(self, record: Record, message: bytes | None) -> bool:
        if self.times < 1 or (self.kind in MESSAGE_FAULTS) != (message is not None):
            return False
        if not matches(self.on, record) or (message is not None and self.at.encode() not in message):
            return False
        self.times -= 1
        record["fault"] = self.name or self.kind
        return True

    def rewritten(self, data: bytes) -> bytes:
        for old, new in self.replace.items():
            data = data.replace(old.encode(), new.encode())
        return data

    def reply(self, origin: str | None) -> tuple[Head, bytes]:
        """The fake response: a problem document if `code` is set, else the JSON `body`, else an HTML page."""
        if self.code:
            problem = {"type": f"/problems/{self.code}", "title": self.code, "detail": "from the fault proxy"}
            members = {"status": self.status, "code": self.code, "retryable": True, "outcome": "not_applied"}
            media_type, text = "application/problem+json", json.dumps(problem | members | self.problem)
        elif self.body is not None:
            media_type, text = "application/json", json.dumps(self.body)
        else:
            media_type, text = "text/html", f"<html><body><h1>{self.status}</h1></body></html>"
        headers = {"content-type": media_type, "cache-control": "no-store"} | self.headers
        if origin:
            headers |= {"access-control-allow-origin": origin, "access-control-expose-headers": "Retry-After"}
        return Head(f"HTTP/1.1 {self.status} Fault", headers), text.encode()
