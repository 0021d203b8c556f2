"""Serialises command bodies, including the models that generators make from a node's OpenAPI document."""

import dataclasses
import json
from collections.abc import Mapping
from datetime import date, datetime
from enum import Enum
from typing import Any, ClassVar, Protocol, TypeAlias
from uuid import UUID


class _GeneratedModel(Protocol):
    def to_dict(self) -> Mapping[str, Any]: ...


class _Dataclass(Protocol):
    __dataclass_fields__: ClassVar[dict[str, Any]]


Body: TypeAlias = Mapping[str, Any] | _GeneratedModel | _Dataclass
"""A command's fields: a mapping, a dataclass, or a model of openapi-python-client."""


def timestamp(time: datetime) -> str:
    """RFC 3339. A naive time is refused, because its zone would be a guess."""
    if time.utcoffset() is None:
        raise ValueError(f"the time {time} has no time zone")
    return time.isoformat()


def _plain(value: object) -> object:
    if callable(to_dict := getattr(value, "to_dict", None)):
        return to_dict()
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, datetime):
        return timestamp(value)
    if isinstance(value, date | UUID):
        return str(value)
    raise TypeError(f"a value of type {type(value).__name__} has no JSON form")


def encode(value: object) -> bytes:
    """Compact JSON in UTF-8. NaN and infinities raise `ValueError`."""
    return json.dumps(value, default=_plain, allow_nan=False, ensure_ascii=False, separators=(",", ":")).encode()


def decode_object(data: bytes) -> dict[str, Any]:
    """Raises `ValueError` unless the data is a JSON object."""
    value = json.loads(data)
    if isinstance(value, dict):
        return value
    raise ValueError("expected a JSON object")
