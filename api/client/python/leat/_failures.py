"""The failure policy of a replication point, applied to a handler."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from leat._errors import Error, Stop, reason
from leat._message import Message, pauses
from leat._versions import EventStore

NEEDS = "report_failures needs a point without partitions, auto_commit, and a concurrency of 1"


async def until_given_up(
    client: EventStore,
    stream: str,
    point: str,
    message: Message,
    attempt: Callable[[], Awaitable[BaseException | None]],
    stopped: asyncio.Future[Any],
) -> BaseException | None:
    """Repeats an attempt until it succeeds or the point parks the message. Returns the failure if the point stops."""
    if "lease" in message.fields:
        return ValueError(NEEDS)
    backoff = pauses()
    while True:
        failure = await attempt()
        if failure is None or isinstance(failure, Stop | SystemExit | KeyboardInterrupt) or stopped.done():
            return failure
        try:
            outcome = await report(client, stream, point, message, failure)
        except Error as error:
            if not error.retryable:
                error.__context__ = failure
                return error
            outcome = "retry"
        if outcome == "parked":
            return None
        if outcome == "stopped" or (await asyncio.wait({stopped}, timeout=next(backoff)))[0]:
            return failure


async def report(client: EventStore, stream: str, point: str, message: Message, failure: BaseException) -> str:
    """Counts a failure. Only the next message of a point can fail, so it commits the earlier ones."""
    if message.offset > 0 and not await client._commit(stream, point, message, message.offset - 1):
        return "parked"  # by an earlier report whose response was lost
    return await client.fail_point(stream, point, message.offset, f"{type(failure).__name__}: {reason(failure)}")
