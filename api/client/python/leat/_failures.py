"""The failure policy of a replication point, applied to a handler."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from leat._errors import Error, Stop, decisive, reason
from leat._message import Message, pauses
from leat._reader import log
from leat._transport import is_transient
from leat._versions import EventStore

NEEDS = "report_failures needs a point, auto_commit, and a concurrency of 1"


class Withdrawn(Exception):
    """A message is no longer this reader's: the point was reset, or another member has its partition.

    The broker refuses its commit too, so it can count as handled.
    """


class EndedInBatch(Exception):
    """Leaves the rest of a batch unhandled, without being a failure of the subscription."""


async def until_given_up(
    client: EventStore,
    stream: str,
    point: str,
    message: Message,
    failure: BaseException | None,
    retry: Callable[[], Awaitable[BaseException | None]],
    stopped: asyncio.Future[Any],
    withdrawn: asyncio.Future[Any],
) -> BaseException | None:
    """Retries a message until it succeeds or the point parks it. Returns the last failure if the point stops.

    :param failure: the result of the first attempt.
    """
    backoff = pauses()
    subject = f"{stream}: point {point}: offset {message.offset} (message {message.id})"
    while True:
        if failure is None or isinstance(failure, Stop | Withdrawn | SystemExit | KeyboardInterrupt) or stopped.done():
            return failure
        log.warning("%s failed", subject, exc_info=failure)
        found = decisive(failure)
        try:
            result = await client.report_failure(stream, point, message, f"{type(found).__name__}: {reason(found)}")
        except Exception as error:
            code = error.code if isinstance(error, Error) else ""
            if isinstance(error, Error) and error.problem and error.problem.get("subcode") == "parked":
                log.warning("%s was parked, and its key is held", subject)
            if code == "point_moved" or (code == "point_taken" and "lease" in message.fields):
                break
            if not is_transient(error):
                error.__context__ = failure
                return error
            result = {"outcome": "retry"}
        if result["outcome"] == "parked":
            log.warning("%s was parked", subject)
            return None
        if result["outcome"] == "retry":
            delay = result.get("retryAfterSeconds") or next(backoff)
            await asyncio.wait({stopped, withdrawn}, timeout=delay, return_when=asyncio.FIRST_COMPLETED)
        if result["outcome"] == "stopped" or stopped.done():
            return failure
        if withdrawn.done():
            break
        failure = await retry()
    return Withdrawn()
