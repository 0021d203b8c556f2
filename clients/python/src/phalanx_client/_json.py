"""Serialises command bodies, including the models that generators make from a node's OpenAPI document."""

import dataclasses
import json
import math
from collections.abc import Iterator, Mapping
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from typing import Any, ClassVar, Protocol
from uuid import UUID

_MAX_DECIMAL_EXPONENT = 1000


class _GeneratedModel(Protocol):
    def to_dict(self) -> Mapping[str, Any]: ...


class _PydanticModel(Protocol):
    def model_dump(self) -> Any: ...


class _Dataclass(Protocol):
    __dataclass_fields__: ClassVar[dict[str, Any]]


type Body = Mapping[str, Any] | _GeneratedModel | _PydanticModel | _Dataclass
"""A command's fields: a mapping, a dataclass, or a model of pydantic 2 or openapi-python-client."""


def timestamp(time: datetime) -> str:
    """RFC 3339, with the `Z` for UTC that zod requires. A naive time is refused, because its zone would be a guess."""
    if time.utcoffset() is None:
        raise ValueError(f"the time {time} has no time zone")
    return time.isoformat() if time.utcoffset() else time.isoformat().removesuffix("+00:00") + "Z"


def _decimal(number: Decimal) -> str:
    """Formats a Decimal as a string without an exponent. A JSON number would be read as a float."""
    if not number.is_finite() or abs(number.adjusted()) > _MAX_DECIMAL_EXPONENT:
        raise ValueError(f"a Decimal must be finite, with an exponent within ±{_MAX_DECIMAL_EXPONENT}, not {number}")
    return f"{number:f}"


def _from_pydantic(dumped: Any, original: Any, given: Any) -> object:
    """Applies this file's encoding rules to a pydantic model.

    `dumped` is the model's JSON-mode dump, `original` its Python-mode dump, and `given` the JSON-mode dump of only the
    explicitly set fields. An unset field whose value is `None` is left out, because its schema may not allow `null`.
    """
    if all(isinstance(it, dict) for it in (dumped, original, given)) and len(dumped) == len(original):
        return {
            name: _from_pydantic(member, value, given.get(name, member))
            for (name, member), value in zip(dumped.items(), original.values(), strict=True)
            if member is not None or value is not None or name in given
        }
    if all(isinstance(it, list | tuple) and len(it) == len(dumped) for it in (dumped, original, given)):
        return list(map(_from_pydantic, dumped, original, given, strict=True))
    if hasattr(original, "get_secret_value") and dumped == "**********":
        raise TypeError("a pydantic secret would be sent as asterisks; give its field a serializer that reveals it")
    # False if a custom serializer has handled the value.
    is_default_form = (
        (isinstance(original, Decimal) and dumped == str(original))
        or (isinstance(original, datetime) and dumped == original.isoformat())
        or (isinstance(original, float) and not math.isfinite(original) and dumped is None)
    )
    return original if is_default_form else dumped


def _utc_times(value: object) -> Iterator[datetime]:
    """Yields a generated model's UTC times. Its `to_dict` ends them in `+00:00`, so they must be rewritten with `Z`."""
    if isinstance(value, datetime) and value.isoformat().endswith("+00:00"):
        yield value
    fields = [getattr(value, it.name, None) for it in getattr(value, "__attrs_attrs__", ())]
    for member in value.values() if isinstance(value, dict) else value if isinstance(value, list) else fields:
        yield from _utc_times(member)


def _with_times(value: object, times: Mapping[str, datetime]) -> object:
    if isinstance(value, dict):
        return {name: _with_times(member, times) for name, member in value.items()}
    if isinstance(value, list):
        return [_with_times(item, times) for item in value]
    return times.get(value, value) if isinstance(value, str) else value


def _plain(value: object) -> object:
    if callable(to_dict := getattr(value, "to_dict", None)):
        return _with_times(to_dict(), {time.isoformat(): time for time in _utc_times(value)})
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if isinstance(value, Mapping):
        return dict(value)
    if callable(dump := getattr(value, "model_dump", None)):
        dumped, original = dump(mode="json", by_alias=True), dump(by_alias=True)
        return _from_pydantic(dumped, original, dump(mode="json", by_alias=True, exclude_unset=True))
    if isinstance(value, Decimal):
        return _decimal(value)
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


def decode_array(data: bytes) -> list[Any]:
    """Raises `ValueError` unless the data is a JSON array."""
    value = json.loads(data)
    if isinstance(value, list):
        return value
    raise ValueError("expected a JSON array")
