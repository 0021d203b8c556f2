"""The ledger test's NATS client: it writes to JetStream, operates its streams and reads them back.

The argument is the server's address. Requests and answers are those of `kafka/Ledger.java`, and a key is a subject.
"""

import asyncio
import contextlib
import json
import sys
from typing import Any

import nats
from nats.js import JetStreamContext
from nats.js.errors import APIError, NotFoundError

TIMEOUT_S = 60
MAX_CONSUMERS_REACHED = 10026
Json = dict[str, Any]


async def send(jetstream: JetStreamContext, batches: list[Json]) -> list[int]:
    acknowledgements = [
        await jetstream.publish_async(it["key"], it["value"].encode("latin-1"), headers=dict(it["headers"]) or None)
        for batch in batches
        for it in batch["records"]
    ]
    return [it.seq for it in await asyncio.gather(*acknowledgements)]


async def read(jetstream: JetStreamContext, stream: str, request: Json) -> Json:
    """Asks for each message by its number, because a consumer would count against the stream's limit."""
    state = (await jetstream.stream_info(stream)).state
    end = state.last_seq + 1
    first = state.first_seq if state.messages else end
    gets = (jetstream.get_msg(stream, it) for it in range(max(first, request["from"]), end))
    messages = []
    for result in await asyncio.gather(*gets, return_exceptions=True):
        if isinstance(result, NotFoundError):
            continue
        if isinstance(result, BaseException):
            raise result
        messages.append(result)
    values = [it.data.decode() for it in messages] if request.get("values") else []
    return {"first": first, "end": end, "offsets": [it.seq for it in messages], "values": values}


async def delete_consumers(jetstream: JetStreamContext, stream: str, prefix: str) -> None:
    for consumer in await jetstream.consumers_info(stream):
        if consumer.name.startswith(prefix):
            with contextlib.suppress(NotFoundError):
                await jetstream.delete_consumer(stream, consumer.name)


async def occupy(jetstream: JetStreamContext, stream: str) -> None:
    """Deletes the stream's consumers, and takes every place that its limit allows."""
    await delete_consumers(jetstream, stream, "")
    for number in range((await jetstream.stream_info(stream)).config.max_consumers):
        try:
            await jetstream.add_consumer(stream, durable_name=f"occupant-{number}")
        except APIError as error:
            if error.err_code != MAX_CONSUMERS_REACHED:
                raise


async def answer(jetstream: JetStreamContext, request: Json) -> Json | list[int] | None:
    stream = request["topic"]
    match request["action"]:
        case "create":
            await jetstream.add_stream(name=stream, subjects=[f"{stream}.>"], **request["config"])
        case "delete":
            await jetstream.delete_stream(stream)
        case "send":
            return await send(jetstream, request["batches"])
        case "read":
            return await read(jetstream, stream, request)
        case "truncate":
            await jetstream.purge_stream(stream, seq=request["before"])
        case "purge":
            await jetstream.purge_stream(stream, subject=request["subject"])
        case "remove":
            await jetstream.delete_msg(stream, request["offset"])
        case "occupy":
            await occupy(jetstream, stream)
        case "vacate":
            await delete_consumers(jetstream, stream, "occupant-")
        case action:
            raise ValueError(action)
    return None


async def main(server: str) -> None:
    for line in sys.stdin:
        request = json.loads(line)
        # Each request has its own connection, because the test restarts the server between requests.
        async with asyncio.timeout(TIMEOUT_S), await nats.connect(request.get("server", server)) as client:
            result = await answer(client.jetstream(timeout=TIMEOUT_S), request)
        print(json.dumps(result), flush=True)


asyncio.run(main(sys.argv[1]))
