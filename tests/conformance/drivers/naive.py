"""A client with the usual mistakes, which shows that the scenarios can fail. It works while nothing goes wrong.

It sends no keys, repeats a broken request once and blindly, uses only the first URL and the first token, follows
redirects, keeps no positions, reads numbers as floats and knows a closed set of events and rejections.
"""

import json
import queue
import sys
import threading
import urllib.error
import urllib.request
from collections.abc import Iterator
from http.client import HTTPException
from typing import Any
from urllib.parse import urlencode

Members = dict[str, Any]

CAPABILITIES = ["cancel", "watch", "queue", "worker", "wake", "bigint_option", "ordered", "pages", "live"]
EVENTS = ("AccountOpened", "MoneyDeposited", "MoneyWithdrawn")
REJECTIONS = ("insufficient-funds", "account-not-open")
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Problem(Exception):
    def __init__(self, body: Members) -> None:
        self.body = body


def parse(text: str | bytes) -> Any:
    return json.loads(text, parse_int=lambda digits: int(float(digits)))


class Client:
    def __init__(self, call: Members) -> None:
        self.url, self.token = call["urls"][0], call["token"]

    def open(self, path: str, body: Any = None, headers: Members | None = None, url: str = "") -> Any:
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"} | (headers or {})
        data = None if body is None else json.dumps(body).encode()
        try:
            return OPENER.open(urllib.request.Request(url or f"{self.url}/v1/{path}", data, headers))
        except urllib.error.HTTPError as error:
            if error.code == 307:
                return self.open(path, body, headers, error.headers["Location"])
            raise Problem(parse(error.read())) from None

    def ask(self, path: str, body: Any = None, headers: Members | None = None) -> Any:
        try:
            return parse(self.open(path, body, headers).read() or "{}")
        except OSError, HTTPException, ValueError:
            return parse(self.open(path, body, headers).read() or "{}")

    def write(self, path: str, body: Any, headers: Members | None = None) -> Members:
        try:
            return result(self.ask(path, body, headers))
        except Problem as problem:
            return result(problem.body)
        except OSError, HTTPException, ValueError:
            return {"outcome": "not_applied"}

    def send(self, call: Members) -> Members:
        path = f"aggregates/{call['type']}/{call['id']}/commands/{call['command']}"
        wait = f"?wait={call['wait_ms']}ms" if "wait_ms" in call else ""
        return self.write(
            path + wait, call["body"], {"If-Match": f'"{call["if_match"]}"'} if "if_match" in call else {}
        )

    def batch(self, items: list[Members]) -> list[Members]:
        return [result(each["body"]) for each in self.ask("commands", listed(items))["results"]]

    def rows(self, call: Members) -> Members:
        parts = call["where"] if isinstance(call["where"], list) else [call["where"]]
        query = "&".join(urlencode(part, doseq=True) for part in parts)
        return {"rows": self.ask(f"views/{call['view']}?{query}")["rows"]}

    def stream(self, path: str) -> Iterator[tuple[str, str, Any]]:
        """Restarts from the beginning whenever the stream ends, and skips unexpected messages."""
        while True:
            fields: Members = {}
            for line in self.open(path):
                name, _, value = line.decode(errors="replace").rstrip("\n").partition(": ")
                fields[name] = value
                if line == b"\n":
                    if "data" in fields and fields.get("event") not in ("checkpoint", "error"):
                        yield fields.get("event", ""), fields.get("id", ""), parse(fields["data"])
                    fields = {}

    def events(self, call: Members) -> Iterator[Members]:
        query = urlencode({name: call[name] for name in ("after", "aggregate_type", "event_type")})
        for _, _, event in self.stream(f"events?{query}"):
            if event["type"] not in EVENTS:
                raise ValueError("an unknown event")
            yield {"event": event, "cursor": "now"}

    def watch(self, call: Members) -> Iterator[Members]:
        for _, _, message in self.stream(f"aggregates/{call['type']}/{call['id']}/watch"):
            yield {"state": message["state"]}

    def live(self, call: Members) -> Iterator[Members]:
        yield self.rows(call)
        for kind, _, _ in self.stream(f"views/{call['view']}/changes"):
            if kind == "change":
                yield self.rows(call)

    def work(self, call: Members) -> Iterator[Members]:
        """Acknowledges first, and handles afterwards."""
        while True:
            pulled = self.ask(f"subscriptions/{call['subscription']}/pull?wait=20s", {})
            if pulled["events"]:
                self.ask(f"subscriptions/{call['subscription']}/ack", {"ack_token": pulled["ack_token"]})
            yield from ({"event": event} for event in pulled["events"])


def listed(items: list[Members]) -> Members:
    names = {"aggregate_type": "type", "aggregate_id": "id", "command": "command", "body": "body"}
    return {"commands": [{name: item[member] for name, member in names.items()} for item in items]}


def result(body: Members) -> Members:
    if body.get("rejection") in REJECTIONS:
        return {"outcome": "rejected", "rejection": body["rejection"], "problem": body, "uncertain": False}
    if "code" in body:
        return {"outcome": "not_applied", "code": body["code"]}
    return {
        "outcome": "accepted",
        "sequence_number": body.get("sequence_number"),
        "version": body.get("sequence_number"),
    }


clients: dict[str, Client] = {}
iterators: dict[str, Iterator[Members]] = {}
queues: dict[str, tuple[Client, list[Members]]] = {}
stores: dict[str, list[Members]] = {}
answers: queue.Queue[Members] = queue.Queue()


def perform(call: Members) -> Members:
    match call["op"]:
        case "hello":
            return {"capabilities": CAPABILITIES}
        case "connect":
            clients[call["client"]] = Client(call)
        case "export":
            return {"positions": ""}
        case "cancel":
            answers.put({"call": call["target"], "ok": {"outcome": "not_applied", "code": "cancelled"}})
        case "send":
            return clients[call["client"]].send(call)
        case "batch":
            return {"results": clients[call["client"]].batch(call["items"])}
        case "transaction" if "name" in call:
            return clients[call["client"]].write(f"transactions/{call['name']}", call["body"])
        case "transaction":
            return clients[call["client"]].write("transactions", listed(call["items"]))
        case "state":
            reason = {"Phalanx-Justification": call["justification"]} if "justification" in call else {}
            read: Members = clients[call["client"]].ask(f"aggregates/{call['type']}/{call['id']}", None, reason)
            return read | {"version": read["sequence_number"]}
        case "row":
            return {"row": clients[call["client"]].ask(f"views/{call['view']}/{call['key']}")}
        case "list":
            return clients[call["client"]].rows(call)
        case "events" | "watch" | "live" | "work":
            iterators[call["handle"]] = getattr(clients[call["client"]], call["op"])(call)
        case "next":
            return next(iterators[call["handle"]], {"done": True})
        case "queue_open":
            queues[call["handle"]] = clients[call["client"]], stores.setdefault(call["name"], [])
        case "queue_add":
            queues[call["handle"]][1].append(call | {"key": str(call["call"])})
            return {"key": str(call["call"])}
        case "queue_list":
            return {"entries": [{"key": entry["key"]} for entry in queues[call["handle"]][1]]}
        case "queue_flush":
            client, entries = queues[call["handle"]]
            if entries:
                client.batch(entries)
            entries.clear()
    return {}


def answer(call: Members) -> None:
    try:
        answers.put({"call": call["call"], "ok": perform(call)})
    except (Problem, OSError, HTTPException, ValueError, LookupError) as error:
        code = error.body["code"] if isinstance(error, Problem) else "other"
        answers.put({"call": call["call"], "error": {"code": code, "message": repr(error)}})


def write_answers() -> None:
    while True:
        print(json.dumps(answers.get()), flush=True)


if __name__ == "__main__":
    threading.Thread(target=write_answers, daemon=True).start()
    for text in sys.stdin:
        members = json.loads(text, object_hook=lambda each: int(each["$int"]) if "$int" in each else each)
        threading.Thread(target=answer, args=[members], daemon=True).start()
