"""Reads delivered messages with the CloudEvents SDK, and checks webhook signatures with each secret.

Arguments: a JSON file of messages (`headers`, `body`, and `key` for Kafka), then the secrets.
"""

import json
import sys

from cloudevents.core.bindings.http import HTTPMessage, from_http_event
from cloudevents.core.bindings.kafka import KafkaMessage, from_kafka_event
from standardwebhooks import Webhook, WebhookVerificationError

with open(sys.argv[1]) as file:
    messages = json.load(file)
assert messages

for message in messages:
    headers, body = message["headers"], message["body"].encode()
    if "key" in message:
        encoded = {name: value.encode() for name, value in headers.items()}
        event = from_kafka_event(KafkaMessage(encoded, message["key"], body))
    else:
        event = from_http_event(HTTPMessage(headers, body))
    assert event.get_type() == "payment.received"
    assert event.get_data()["account"] == event.get_subject()
    for secret in sys.argv[2:]:
        Webhook(secret).verify(body, headers)
        assert headers["webhook-id"] == event.get_id()
        try:
            Webhook(secret).verify(body + b" ", headers)
        except WebhookVerificationError:
            continue
        raise AssertionError("a changed body passed")
