"""The two small languages of scenario files: patterns and variables."""

import asyncio
import json
import re
import time
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

VARIABLE = re.compile(r"\$\{([\w.-]+)\}|\$(\w+)")
POLL_INTERVAL_S = 0.04


class Failure(Exception):
    """The client, or the cluster, did not do what a scenario expects."""


def is_number(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


OPERATORS: dict[str, Callable[[Any, Any], bool]] = {
    "ANY": lambda patterns, value: any(matches(pattern, value) for pattern in patterns),
    "NOT": lambda pattern, value: not matches(pattern, value),
    "PRESENT": lambda wanted, value: (value is not None) == wanted,
    "MIN": lambda bound, value: is_number(value) and value >= bound,
    "MAX": lambda bound, value: is_number(value) and value <= bound,
    "CONTAINS": lambda text, value: isinstance(value, str) and text in value,
    "LEN": lambda pattern, value: isinstance(value, list) and matches(pattern, len(value)),
    "EACH": lambda pattern, value: isinstance(value, list) and all(matches(pattern, item) for item in value),
    "STARTS": lambda patterns, value: isinstance(value, list) and matches(patterns, value[: len(patterns)]),
}


def matches(pattern: Any, value: Any) -> bool:
    """A table matches an object that has at least its members, and a list matches one of the same length."""
    if isinstance(pattern, dict):
        return all(
            OPERATORS[name](part, value)
            if name.isupper()
            else isinstance(value, dict) and matches(part, value.get(name))
            for name, part in pattern.items()
        )
    if isinstance(pattern, list):
        return isinstance(value, list) and len(value) == len(pattern) and all(map(matches, pattern, value))
    return bool(pattern == value) and isinstance(pattern, bool) == isinstance(value, bool)


def brief(value: Any, limit: int = 700) -> str:
    text = json.dumps(value, ensure_ascii=False, default=str)
    return text if len(text) <= limit else f"{text[:limit]}…"


def expect(what: str, pattern: Any, value: Any) -> None:
    if not matches(pattern, value):
        raise Failure(f"{what}: expected {brief(pattern)}, found {brief(value)}")


def pick(value: Any, path: str) -> Any:
    """Follows a path such as `reply.results.0`."""
    for name in path.split("."):
        try:
            value = value[int(name) if isinstance(value, list) else name]
        except LookupError, TypeError, ValueError:
            raise Failure(f"{path} has no value at {name}") from None
    return value


def fill(value: Any, variables: Mapping[str, Any]) -> Any:
    """Replaces `$name` and `${name.path}`. A text that is only a variable takes that variable's type."""
    if isinstance(value, dict):
        return {name: fill(part, variables) for name, part in value.items()}
    if isinstance(value, list):
        return [fill(part, variables) for part in value]
    if not isinstance(value, str):
        return value
    if whole := VARIABLE.fullmatch(value):
        return pick(variables, whole[1] or whole[2])
    return VARIABLE.sub(lambda found: str(pick(variables, found[1] or found[2])), value)


async def eventually[T](patience_s: float, check: Callable[[], Awaitable[T]]) -> T:
    """Repeats a check until it passes. After the deadline, raises its last failure."""
    deadline = time.monotonic() + patience_s
    while True:
        try:
            return await check()
        except Failure:
            if time.monotonic() > deadline:
                raise
        await asyncio.sleep(POLL_INTERVAL_S)
