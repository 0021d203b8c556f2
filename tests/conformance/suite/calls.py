"""Turns the short form of a call in a scenario into the full one that a driver gets."""

from typing import Any

# Names of clients, handles and stores get the scenario's principal as a prefix, because scenarios share a driver.
SCOPED = ("client", "handle")

CLIENT = {"client": "main"}
HANDLE = {"handle": "main"}
DEFAULTS: dict[str, dict[str, Any]] = {
    "connect": CLIENT | {"urls": "$urls", "token": "$token", "max_backoff_ms": 100},
    "set_token": CLIENT,
    "export": CLIENT,
    "cancel": {},
    "wake": {},
    "send": CLIENT,
    "batch": CLIENT,
    "transaction": CLIENT,
    "state": CLIENT | {"type": "account", "id": "$a"},
    "row": CLIENT | {"view": "accounts", "key": "$a"},
    "list": CLIENT | {"view": "accounts", "where": {"owner": "$me"}},
    "all": CLIENT | {"view": "accounts"},
    "group": CLIENT | {"view": "accounts"},
    "walk": CLIENT | {"view": "accounts"},
    "csv": CLIENT | {"view": "accounts"},
    "events": CLIENT | HANDLE | {"after": "start", "aggregate_type": "account", "event_type": "MoneyDeposited"},
    "watch": CLIENT | HANDLE | {"type": "account", "id": "$a"},
    "live": CLIENT | HANDLE | {"view": "accounts", "where": {"owner": "$me"}},
    "next": HANDLE,
    "snapshot": HANDLE,
    "close": HANDLE,
    "work": CLIENT | HANDLE | {"subscription": "$me"},
    "finish": HANDLE | {"action": "ok"},
    "queue_open": CLIENT | HANDLE | {"name": "$me", "principal": "$me"},
    "queue_add": HANDLE,
    "queue_flush": HANDLE,
    "queue_list": HANDLE,
    "queue_resolve": HANDLE,
}


def item(members: dict[str, Any], account: str) -> dict[str, Any]:
    """`amount = 5` stands for a deposit, and `amount = -5` for a withdrawal."""
    members = {"type": "account", "id": account} | members
    if "amount" in members:
        amount = members.pop("amount")
        body = {"amount_cents": abs(amount)}
        if "reference" in members:
            body["reference"] = members.pop("reference") * members.pop("reference_times", 1)
        members |= {"command": "Deposit" if amount >= 0 else "Withdraw", "body": body}
    return members


def expand(op: str, members: dict[str, Any], principal: str, account: str) -> dict[str, Any]:
    if op in ("send", "queue_add"):
        members = item(members, account)
    if "items" in members:
        members = members | {"items": [item(each, account) for each in members["items"]]}
    return {"op": op} | members | {name: f"{principal}-{members[name]}" for name in SCOPED if name in members}
