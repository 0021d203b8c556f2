"""Writes to JetStream and manages its streams for a test, with the official Python client.

The arguments are the server's URL, and a CA file if it uses TLS. Each input line is a request in JSON, and gets one
line of JSON as its answer. A message's subject is `STREAM.KEY`.
"""

import asyncio
import json
import ssl
import sys

import nats

TIMEOUT_S = 60


async def send(jetstream, stream, messages):
    acknowledgements = [
        await jetstream.publish_async(f"{stream}.{it['key']}", it["body"].encode(), headers=it.get("headers"))
        for it in messages
    ]
    await asyncio.gather(*acknowledgements)


async def answer(jetstream, request):
    stream = request["topic"]
    match request["action"]:
        case "create":
            await jetstream.add_stream(name=stream, subjects=[f"{stream}.>"], **request.get("config", {}))
        case "update":
            await jetstream.update_stream(name=stream, subjects=[f"{stream}.>"], **request["config"])
        case "delete":
            await jetstream.delete_stream(stream)
        case "truncate":
            await jetstream.purge_stream(stream, seq=request["before"])
        case "purge":
            await jetstream.purge_stream(stream, subject=f"{stream}.{request['key']}", keep=request["keep"])
        case "add_consumer":
            await jetstream.add_consumer(stream, durable_name="other")
        case "delete_consumer":
            await jetstream.delete_consumer(stream, "other")
        case "remove":
            await jetstream.delete_msg(stream, request["offset"])
        case "send":
            await send(jetstream, stream, request["messages"])
        case "exists":
            return any(it.config.name == stream for it in await jetstream.streams_info())
        case action:
            raise ValueError(action)


async def main(url, ca_file=None):
    tls = None
    if ca_file:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.load_verify_locations(ca_file)
    for line in sys.stdin:
        # Each request has its own connection, because tests restart the server between requests.
        async with asyncio.timeout(TIMEOUT_S), await nats.connect(url, tls=tls) as client:
            result = await answer(client.jetstream(timeout=TIMEOUT_S), json.loads(line))
        print(json.dumps(result), flush=True)


asyncio.run(main(*sys.argv[1:]))
