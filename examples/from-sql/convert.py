"""Prints the rows of billing.db as CloudEvents, oldest first."""

import json
import sqlite3
import sys
from datetime import UTC, datetime
from decimal import Decimal
from zoneinfo import ZoneInfo

ZONE = ZoneInfo("Europe/Berlin")


def utc(text: str) -> datetime:
    time = datetime.fromisoformat(text)
    if time.tzinfo is None:
        time = time.replace(tzinfo=ZONE)
        if time.utcoffset() != time.replace(fold=1).utcoffset():
            print(f"warning: {ZONE} skips or repeats {text}; assuming {time}", file=sys.stderr)
    return time.astimezone(UTC)


def event(source: str, name: str, time: datetime, /, **data: object) -> dict[str, object]:
    return {"specversion": "1.0", "source": source, "type": name, "time": time.isoformat(), "data": data}


def cents(amount: float | Decimal) -> int:
    return round(Decimal(str(amount)) * 100)


db = sqlite3.connect("billing.db")
events = []

for key, name, email, created_at in db.execute("SELECT id, name, email, created_at FROM customers"):
    events.append(event(f"/customer/{key}", "Registered", utc(created_at), name=name, email=email))

for key, customer, issued_at, paid_at in db.execute("SELECT id, customer_id, issued_at, paid_at FROM invoices"):
    rows = db.execute("SELECT item, quantity, price FROM invoice_lines WHERE invoice_id = ? ORDER BY number", [key])
    lines = [{"item": item, "quantity": quantity, "price_cents": cents(price)} for item, quantity, price in rows]
    issued = utc(issued_at)
    events.append(event(f"/invoice/{key}", "Issued", issued, customer_id=str(customer), lines=lines))
    if paid_at is not None:
        paid = utc(paid_at)
        # Even a payment in advance must sort after its invoice, so `occurredat` holds the true time.
        events.append(event(f"/invoice/{key}", "Paid", max(paid, issued)) | {"occurredat": paid.isoformat()})

for entry in sorted(events, key=lambda entry: str(entry["time"])):
    print(json.dumps(entry))
