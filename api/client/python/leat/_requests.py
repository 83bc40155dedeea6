"""Request and reply over queues."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import TypeVar

from leat._errors import Error
from leat._message import Message, dumps, pauses
from leat._transport import Transport

REPLY_TO = "reply-to"
CORRELATION = "correlation-id"
REPLY_TTL = 600.0
"""removes replies for which nobody waits any more"""

T = TypeVar("T")


async def persist(client: Transport, call: Callable[[], Awaitable[T]]) -> T:
    """Repeats an idempotent call after temporary errors."""
    backoff = pauses()
    while True:
        try:
            return await call()
        except Error as error:
            if not error.retryable:
                raise
        await client._sleep(next(backoff))


async def await_reply(client: Transport, queue: str, correlation: str) -> Message:
    """Takes the reply with a routing key. The lease is short, because the response to a poll may be lost."""
    poll = dumps({"max": 1, "wait": "20s", "lease": "2s", "routingKeys": [correlation]}).encode()
    send = partial(client._fetch, "POST", "/v1/queues/{name}/poll", {"name": queue}, poll, 45, "deliveries")
    while True:
        for fields in (await persist(client, send))["deliveries"]:
            with suppress(Error):  # an unacked reply expires anyway
                await client.call("POST", "/v1/queues/{name}/ack", {"receipts": [fields["receipt"]]}, name=queue)
            return Message.of(fields, log=client._log)
