"""Filters as query parameters. A value without a text form is refused, because its `repr` would match no row."""

from collections.abc import Iterable, Mapping
from datetime import date, datetime
from enum import Enum
from numbers import Number
from typing import TypeGuard
from uuid import UUID

from ._json import timestamp


def filters_of(where: Mapping[str, object] | None) -> list[tuple[str, str]]:
    query: list[tuple[str, str]] = []
    for name, value in (where or {}).items():
        if not _is_list(value):
            query.append((name, text_of(value)))
        elif name.endswith("[has]"):
            query.extend((name, text_of(item)) for item in value)
        elif name.endswith("[in]") or name.startswith("page["):
            query.append((name, joined(value)))
        else:
            raise ValueError(f"the filter {name} takes one value; for several, use {name}[in]")
    return query


def joined(value: object) -> str:
    """One value, or several with commas between them."""
    if not _is_list(value):
        return text_of(value)
    items = [text_of(item) for item in value]
    if not items or any("," in item for item in items):
        raise ValueError(f"a list in a query must have at least one item, and none with a comma: {items}")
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
