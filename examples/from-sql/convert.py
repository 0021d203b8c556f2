"""Prints the rows of billing.db as CloudEvents, oldest first."""

import json
import sqlite3
from datetime import UTC, datetime
from decimal import Decimal
from zoneinfo import ZoneInfo

ZONE = ZoneInfo("Europe/Berlin")


def event(source: str, name: str, local_time: str, /, **data: object) -> dict[str, object]:
    time = datetime.fromisoformat(local_time).replace(tzinfo=ZONE).astimezone(UTC)
    return {"specversion": "1.0", "source": source, "type": name, "time": time.isoformat(), "data": data}


def cents(amount: float | Decimal) -> int:
    return round(Decimal(str(amount)) * 100)


db = sqlite3.connect("billing.db")
events = []

for key, name, email, created_at in db.execute("SELECT id, name, email, created_at FROM customers"):
    events.append(event(f"/customer/{key}", "Registered", created_at, name=name, email=email))

for key, customer, issued_at, paid_at in db.execute("SELECT id, customer_id, issued_at, paid_at FROM invoices"):
    rows = db.execute("SELECT item, quantity, price FROM invoice_lines WHERE invoice_id = ? ORDER BY number", [key])
    lines = [{"item": item, "quantity": quantity, "price_cents": cents(price)} for item, quantity, price in rows]
    events.append(event(f"/invoice/{key}", "Issued", issued_at, customer_id=str(customer), lines=lines))
    if paid_at is not None:
        # Sorting must not move a payment before its invoice.
        events.append(event(f"/invoice/{key}", "Paid", max(paid_at, issued_at)))

for entry in sorted(events, key=lambda entry: str(entry["time"])):
    print(json.dumps(entry))
