"""The failure policy of a replication point, applied to a handler."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from leat._errors import Error, Stop, decisive, reason
from leat._message import Message, pauses
from leat._reader import log
from leat._transport import is_transient
from leat._versions import EventStore, new_report
from leat.types import PointOutcome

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
        report = new_report(f"{type(found).__name__}: {reason(found)}")
        send = partial(client._report_failure, stream, point, message, report)
        try:
            result = await until_known(send, subject, stopped, withdrawn)
        except Exception as error:
            code = error.code if isinstance(error, Error) else ""
            if isinstance(error, Error) and error.problem and error.problem.get("subcode") == "parked":
                log.warning("%s was parked, and its key is held", subject)
            if code == "point_moved" or (code == "point_taken" and "lease" in message.fields):
                break
            error.__context__ = failure
            return error
        if result is None:
            return failure if stopped.done() else Withdrawn()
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


async def until_known(
    send: Callable[[], Awaitable[PointOutcome]], subject: str, *ends: asyncio.Future[Any]
) -> PointOutcome | None:
    """Repeats a failure report until its outcome is known. Returns None if one of the ends comes first.

    The handler must not get the message meanwhile, because the point may have parked it.
    """
    backoff = pauses()
    while True:
        try:
            return await send()
        except Exception as error:
            if not is_transient(error):
                raise
            log.warning("%s: repeating the report of its failure: %s", subject, error)
        if (await asyncio.wait(ends, timeout=next(backoff), return_when=asyncio.FIRST_COMPLETED))[0]:
            return None
