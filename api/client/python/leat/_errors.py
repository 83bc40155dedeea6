from __future__ import annotations

import dataclasses
import traceback
from collections.abc import Sequence
from contextlib import suppress
from typing import Literal

from leat._values import Duration, seconds
from leat.types import Point, Problem


@dataclasses.dataclass(eq=False)
class Error(Exception):
    """The broker refused a call, or could not be reached."""

    code: str
    """machine-readable. The client itself adds unreachable, connection_lost, unexpected_answer, timeout,
    history_trimmed, flow_failed, not_processed and offset_mismatch
    """
    detail: str
    """a human-readable description"""
    field: str | None = None
    """the wrong field of the request"""
    index: int | None = None
    """the wrong item of the request, from 0"""
    retryable: bool = False
    """whether the same call may succeed later"""
    uncertain: bool = False
    """whether the broker may have done what the call asked for"""
    retry_after: float = 0
    """seconds to wait before the next attempt"""
    status: int = 0
    """the status in HTTP, or 0"""
    problem: Problem | None = None
    """the broker's full error response"""
    point: Point | None = None
    """with not_processed: the result of the wait, whose outcome is parked or skipped"""

    def __str__(self) -> str:
        return f"{self.code}: {self.detail}"


class Expired(TimeoutError):
    """The deadline of a call has passed. The application gets an Error instead."""

    def __init__(self, uncertain: bool = False) -> None:
        """:param uncertain: whether that has ended a blocking request which the broker may have got."""
        super().__init__("timed out")
        self.uncertain = uncertain


def refusal(problem: Problem, retry_after: float = 0) -> Error:
    """Converts the broker's error response to an Error."""
    status = problem["status"]
    wrong = next(iter(problem.get("errors", [])), None)
    return Error(
        problem["code"],
        problem["detail"],
        field=wrong and wrong.get("field"),
        index=wrong and wrong.get("index"),
        retryable=status in (408, 429, 502, 503, 504),
        uncertain=problem.get("uncertain", status in (500, 502, 504)),
        retry_after=retry_after,
        status=status,
        problem=problem,
    )


class Stop(Exception):
    """A handler raises it to end consume or subscribe. Its message counts as handled."""


class Nack(Exception):
    """A handler of a queue raises it to decide what happens to its message.

    After any other exception the message is retried, and its error class is the name of the exception.
    """

    action: Literal["retry", "deadLetter", "discard", "release"] = "retry"  # for a subclass that skips __init__
    delay: Duration | None = None
    error_class = ""

    def __init__(
        self,
        reason: str = "",
        *,
        action: Literal["retry", "deadLetter", "discard", "release"] = "retry",
        delay: Duration | None = None,
        error_class: str = "",
    ) -> None:
        """
        :param reason: for people. The log keeps it.
        :param action: release gives the message back, and does not count the attempt.
        :param delay: the time until the retry, or until a released message comes again. Default: as the queue's retry
            policy says, and none for a release.
        :param error_class: a class in the queue's nonRetryable list makes the message a dead letter at once.
        """
        super().__init__(reason)
        self.action = action
        self.delay = delay
        self.error_class = error_class


class Snooze(Nack):
    """A handler of a queue raises it to get its message again later. The attempt does not count.

    In a FIFO queue, the later messages of its key wait too.
    """

    def __init__(self, delay: Duration) -> None:
        """:param delay: how long no consumer gets the message."""
        super().__init__("snoozed", action="release", delay=delay)


class BatchError(Exception):
    """A batch handler of a queue raises it to decide about each message separately."""

    results: Sequence[BaseException | None] = ()

    def __init__(self, results: Sequence[BaseException | None]) -> None:
        """:param results: for each message None to ack it, or what a handler of single messages would raise."""
        super().__init__(results)
        self.results = results if isinstance(results, Sequence) else list(results)  # the handler may still fill it


def decisive(error: BaseException, depth: int = 0) -> BaseException:
    """Returns the exception that decides what happens to a message, by the rules in docs/reference/errors.md."""
    decision = Nack | Stop | BatchError
    if not isinstance(error, BaseExceptionGroup) or isinstance(error, decision) or depth > 50:
        return error
    found = max((decisive(member, depth + 1) for member in error.exceptions), key=precedence)
    return found if isinstance(found, decision) or type(error) in (ExceptionGroup, BaseExceptionGroup) else error


def is_release(error: BaseException) -> bool:
    """Returns whether an exception asks for a snooze or a release."""
    found = decisive(error)
    return isinstance(found, Nack) and found.action == "release"


def precedence(error: BaseException) -> tuple[int, float]:
    """Orders the members of a group, so that one's ack, discard or snooze never hides another's failure."""
    kind, delay = "stop" if isinstance(error, Stop) else "batch" if isinstance(error, BatchError) else "failure", 0.0
    if isinstance(error, Nack):
        kind = error.action if error.action in ("discard", "release", "deadLetter") else "retry"
        with suppress(TypeError, ValueError, OverflowError):  # settling reports an invalid delay
            delay = seconds("delay", error.delay or 0)
    return ("stop", "batch", "discard", "release", "failure", "retry", "deadLetter").index(kind), delay


def reason(error: BaseException) -> str:
    """Returns the text of any exception, without what the broker would refuse."""
    try:
        return str(error)[:4096].replace("\0", "\ufffd").encode(errors="replace").decode()
    except Exception:
        return ""


MAX_STACK = 8192
"""bytes that the broker keeps"""


def stack(error: BaseException) -> str:
    """Returns the traceback of any exception and of its causes. A long one loses its middle."""
    frames = error.__traceback__
    while frames and frames.tb_next and frames.tb_frame.f_globals.get("__package__") == __package__:
        frames = frames.tb_next  # skip the client's own frame
    try:
        text = "".join(traceback.format_exception(type(error), error, frames))
    except Exception:
        return ""
    data, gap = text.replace("\0", "\ufffd").encode(errors="replace"), "\n…\n".encode()
    if len(data) > MAX_STACK:
        half = (MAX_STACK - len(gap)) // 2
        data = data[:half] + gap + data[-half:]
    return data.decode(errors="ignore")
