"""Bodies that are models of pydantic, or of attrs as openapi-python-client generates them."""

import json
import unittest
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from typing import Annotated, Any

import attrs
from pydantic import BaseModel, Field, PlainSerializer, SecretStr, create_model

from phalanx_client._json import encode

NOON = datetime(2030, 1, 2, 12, tzinfo=UTC)


class Line(BaseModel):
    unit_price: Decimal = Field(serialization_alias="unitPrice")
    quantity: int = 1
    note: str | None = None


class Invoice(BaseModel):
    due: datetime
    lines: list[Line]


def sent(kind, value):
    return json.loads(encode(create_model("One", value=(kind, ...))(value=value)))["value"]


class Models(unittest.TestCase):
    def test_a_model_has_its_aliases_and_defaults_and_only_given_nulls(self):
        invoice = Invoice(due=NOON, lines=[Line(unit_price="19.90"), Line(unit_price="1E+2", note=None)])
        lines = [{"unitPrice": "19.90", "quantity": 1}, {"unitPrice": "100", "quantity": 1, "note": None}]
        self.assertEqual(json.loads(encode(invoice)), {"due": "2030-01-02T12:00:00Z", "lines": lines})

    def test_a_value_that_would_be_mangled_is_refused(self):
        self.assertRaisesRegex(TypeError, "secret", sent, SecretStr, "x")
        self.assertRaisesRegex(ValueError, "time zone", sent, list[datetime], [NOON.replace(tzinfo=None)])
        for kind in (float, Any):
            self.assertRaisesRegex(ValueError, "JSON", sent, kind, float("nan"))
        for text in ("NaN", "1E+999999"):
            self.assertRaisesRegex(ValueError, "Decimal", encode, Decimal(text))

    def test_a_serializer_decides(self):
        self.assertEqual(sent(Annotated[Decimal, PlainSerializer(float, when_used="json")], "1.5"), 1.5)
        revealing = PlainSerializer(lambda it: it.get_secret_value(), when_used="json")
        self.assertEqual(sent(Annotated[SecretStr, revealing], "x"), "x")

    def test_a_generated_model_has_utc_with_z_and_keeps_other_offsets(self):
        @attrs.define
        class Generated:
            times: list[datetime]

            def to_dict(self):
                return {"times": [time.isoformat() for time in self.times]}

        model = Generated([NOON, NOON.astimezone(timezone(timedelta(hours=1)))])
        self.assertEqual(encode(model), b'{"times":["2030-01-02T12:00:00Z","2030-01-02T13:00:00+01:00"]}')
