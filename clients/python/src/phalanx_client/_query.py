"""Turns filters into query parameters. Refuses values of unsupported types, whose `repr` would match no row."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import date, datetime
from enum import Enum
from numbers import Number
from typing import TypeGuard
from uuid import UUID

from ._json import timestamp

type Where = Mapping[str, object] | Sequence[Mapping[str, object]]
"""Filters, keyed by query parameter name. A row must match every filter. A column may have several."""

_PREFIX = re.compile(r"^(and[0-9]+\.)+")
_PAGING = re.compile(r"sort|limit|cursor|after|wait|page\[(offset|count|fields|with)\]")
_OF_REPORTS = re.compile(r"group\[(by|select|having|zone)\]|walk\[(edge|from|depth)\]")


def query_of(where: Where | None, options: Mapping[str, object]) -> list[tuple[str, str]]:
    """Builds query parameters from the filters and from the options that are not `None`."""
    return filters_of(where) + [(name, joined(value)) for name, value in options.items() if value is not None]


def filters_of(where: Where | None) -> list[tuple[str, str]]:
    """Turns filters into query parameters, all of which a row must match.

    A repeated name gets an `andN.` prefix. Without it, a node would read two `[in]` filters as their union.
    """
    merged: dict[str, list[str]] = {}
    for part in where if isinstance(where, Sequence) else [where or {}]:
        for given, value in part.items():
            for name, texts in _parameters(_PREFIX.sub("", given), value):
                merged[_free_name(name, merged)] = texts
    return [(name, text) for name, texts in merged.items() for text in texts]


def key_filters_of(where: Mapping[str, object] | None) -> list[tuple[str, str]]:
    query = filters_of(where)
    if any(_PREFIX.match(name) for name, _ in query):
        raise ValueError("a change stream does not support repeated filters or empty lists")
    return query


def _parameters(name: str, value: object) -> Iterator[tuple[str, list[str]]]:
    if _OF_REPORTS.fullmatch(name):
        raise ValueError(f"{name} is not a filter; use group() or walk() instead")
    if not _is_list(value) or _PAGING.fullmatch(name):
        yield name, [joined(value)]
        return
    column, texts = name.partition("[")[0], [text_of(item) for item in value]
    if name.endswith(("[has]", "[lacks]", "[search]", "[match]")):
        yield name, texts
    elif not name.endswith(("[in]", "[any]")):
        raise ValueError(f"the filter {name} takes one value; for several, use {column}[in]")
    elif not texts:
        # An empty list matches nothing, so send contradictory filters.
        yield f"{column}[is]", ["null"]
        yield f"{column}[is]", ["notnull"]
    elif name.endswith("[any]") or any("," in text for text in texts):
        yield f"{column}[any]", texts
    else:
        yield name, [",".join(texts)]


def _free_name(name: str, taken: Mapping[str, object]) -> str:
    if name in taken and _PAGING.fullmatch(name):
        raise ValueError(f"{name} is given twice")
    free, number = name, 0
    while free in taken:
        number += 1
        free = f"and{number}.{name}"
    return free


def joined(value: object) -> str:
    """One value, or several with commas between them."""
    if not _is_list(value):
        return text_of(value)
    items = [text_of(item) for item in value]
    if not items or any("," in item for item in items):
        raise ValueError(f"a list in a query must not be empty, and its items must not contain commas: {items}")
    return ",".join(items)


def text_of(value: object) -> str:
    if value is None:
        raise ValueError('a filter cannot be None; to find empty columns, use {"column[is]": "null"}')
    if isinstance(value, Enum):
        return text_of(value.value)
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, datetime):
        return timestamp(value)
    if isinstance(value, str | Number | date | UUID):
        return str(value)
    raise TypeError(f"a filter or key takes text, numbers, booleans, dates and UUIDs, not {type(value).__name__}")


def _is_list(value: object) -> TypeGuard[Iterable[object]]:
    return isinstance(value, Iterable) and not isinstance(value, str | bytes | bytearray | Mapping | Enum)
