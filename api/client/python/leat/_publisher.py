from __future__ import annotations

import asyncio
import dataclasses
import logging
import time
import uuid
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable

from leat._errors import Error
from leat._message import pauses
from leat._time_limit import Attempts
from leat._tracing import current_span, on_behalf_of
from leat._transport import Transport
from leat.types import Published

log = logging.getLogger("leat")

MAX_MESSAGES = 1000
MAX_BYTES = 1 << 20
RETRY_FOR = 60.0
"""how long a publish is retried, in seconds"""
BLOCKING = ("queue_full", "busy")
"""error codes that may affect only some routing keys"""
TEMPORARY = (*BLOCKING, "views_rebuilding", "database_unavailable", "shutting_down", "overloaded", "disk_low")
GENERATED = "leat:"
"""marks a dedupId that serves only the retries of one call, so that the broker forgets it after the dedupWindow"""


def new_dedup_id() -> str:
    return GENERATED + uuid.uuid4().hex


@dataclasses.dataclass(eq=False, slots=True)
class Publication:
    """A message whose publish is not confirmed yet."""

    message: bytes
    key: str
    repeatable: bool
    """whether it has a dedupId, which makes retries idempotent"""
    attempts: Attempts
    """for the error of the caller's timeout"""
    until: float = dataclasses.field(default_factory=lambda: time.monotonic() + RETRY_FOR)
    outcome: Published | Exception | None = None
    abandoned: bool = False
    """whether the caller has given up"""
    waiter: asyncio.Future[None] | None = None
    """of a caller in an event loop"""
    uncertain: bool = False
    """whether an earlier attempt may have stored it"""
    paused: bool = False
    """whether it made its routing key back off"""
    span: object = dataclasses.field(default_factory=current_span)
    """the caller's, of OpenTelemetry"""

    def is_done(self) -> bool:
        return self.outcome is not None or self.abandoned or (self.waiter is not None and self.waiter.done())

    def end_attempt(self, error: Error | None = None) -> None:
        """Records that an attempt has failed, or without an error, that it was never sent."""
        if error:
            self.uncertain |= error.uncertain
            self.attempts.last_error = error
        self.attempts.may_be_stored = self.uncertain

    def resolve(self, outcome: Published | Exception) -> None:
        self.outcome = outcome
        if self.waiter:
            self.waiter.set_result(None)

    def result(self) -> Published:
        if isinstance(self.outcome, Exception):
            raise self.outcome
        assert self.outcome is not None
        return self.outcome


class Publisher(ABC):
    """Sends the messages of one channel, those of each routing key in the order of the calls.

    While a request is on its way, new messages gather, and the next request has them all. A key that meets a full queue
    or an open transaction pauses, and the others go on.
    """

    def __init__(self, client: Transport, channel: str) -> None:
        self.client = client
        self.channel = channel
        self.waiting: deque[Publication] = deque()
        self.paused: set[str] = set()
        self.postponed: list[Publication] = []
        """the messages of paused keys, in order"""
        self.backoff = pauses(longest=1)

    @abstractmethod
    def _wake_in(self, pause: float) -> None:
        """Arranges a call of _resume after a pause."""

    def enqueue(self, publication: Publication) -> None:
        self.waiting.append(publication)

    def _take(self) -> list[Publication]:
        batch: list[Publication] = []
        size = 0
        while self.waiting and len(batch) < MAX_MESSAGES:
            if self.waiting[0].key in self.paused:
                self.postponed.append(self.waiting.popleft())
                continue
            size += len(self.waiting[0].message)
            if batch and size > MAX_BYTES:
                break
            batch.append(self.waiting.popleft())
        return batch

    def _postpone(self, publication: Publication, error: Error) -> None:
        if not self.paused:
            pause = next(self.backoff)
            log.warning("publish to %s: %s; trying again in %.2f s", self.channel, error, pause)
            self._wake_in(pause)
        publication.paused = True
        self.paused.add(publication.key)
        self.postponed.append(publication)

    def _resume(self) -> None:
        """Ends the pause. Call it between batches, or the rest of a batch could overtake the postponed messages."""
        self.waiting.extendleft(reversed(self.postponed))
        self.postponed, self.paused = [], set()

    async def _deliver(self, batch: list[Publication]) -> None:
        """Sends messages until each has a result or is postponed."""
        self.postponed += (publication for publication in batch if publication.key in self.paused)
        batch = [publication for publication in batch if publication.key not in self.paused]
        for pause in pauses():
            batch = self._begin_attempt(batch)
            if not batch:
                return
            try:
                with on_behalf_of([publication.span for publication in batch]):
                    responses = await self._post(batch)
            except Error as error:
                if len(batch) > 1 and error.status in (400, 409, 413, 422):
                    for publication in batch:
                        publication.end_attempt(error)
                    # A single message may have caused the rejection, so split the batch.
                    await self._deliver(batch[: len(batch) // 2])
                    await self._deliver(batch[len(batch) // 2 :])
                    return
                if error.code not in BLOCKING:
                    if batch := [publication for publication in batch if self._settle(publication, error)]:
                        pause = max(pause, error.retry_after)
                        log.warning("publish to %s: %s; trying again in %.2f s", self.channel, error, pause)
                        await self.client._sleep(pause)
                    continue
                responses = [error] * len(batch)
            for publication, response in zip(batch, responses, strict=True):
                if failure := self._settle(publication, response):
                    self._postpone(publication, failure)
            return

    def _begin_attempt(self, batch: list[Publication]) -> list[Publication]:
        """Returns the messages whose callers still wait, and marks them as in flight."""
        batch = [publication for publication in batch if not publication.is_done()]
        for publication in batch:
            publication.attempts.may_be_stored = True
        return batch

    async def _post(self, batch: list[Publication]) -> list[Published | Error]:
        body = b'{"messages":[' + b",".join(publication.message for publication in batch) + b"]}"
        parameters = {"name": self.channel, "partial": True}
        path = "/v1/channels/{name}/messages"
        result = await self.client._send("POST", path, parameters, body, silence=45, headers={"Prefer": "wait=0"})
        return [
            Error(error["code"], error["detail"], field=error.get("field"), retryable=error["code"] in TEMPORARY)
            if (error := response.get("error"))
            else response
            for response in result["messages"]
        ]

    def _settle(self, publication: Publication, response: Published | Error) -> Error | None:
        """Passes the result to the caller, or returns the error if the message has to be retried."""
        if publication.is_done():
            return None
        if not isinstance(response, Error):
            publication.resolve(response)
            if publication.paused:
                self.backoff = pauses(longest=1)
            return None
        publication.end_attempt(response)
        safe = publication.repeatable or not response.uncertain
        if response.retryable and safe and time.monotonic() < publication.until:
            return response
        publication.resolve(dataclasses.replace(response, uncertain=publication.uncertain))
        return None


class TaskPublisher(Publisher):
    """Sends in a task, which ends when nothing is left."""

    def __init__(self, client: Transport, channel: str, on_idle: Callable[[str], object]) -> None:
        super().__init__(client, channel)
        self.on_idle = on_idle
        self.due = False
        """whether the pause is over"""
        self.more = asyncio.Event()
        self.task: asyncio.Task[None] | None = None
        self.delivery: tuple[list[Publication], asyncio.Timeout] | None = None
        """the batch that is being sent, and the means to interrupt that"""

    async def publish(self, publication: Publication) -> Published:
        publication.waiter = asyncio.get_running_loop().create_future()
        self.enqueue(publication)
        self.more.set()
        if self.task is None:
            self.task = asyncio.create_task(self._send())
        await publication.waiter
        return publication.result()

    def drop_abandoned_batch(self) -> None:
        """Ends a request or backoff for which nobody waits. It would hold up later messages, and the client's close."""
        if self.delivery is None:
            return
        batch, scope = self.delivery
        if all(publication.is_done() for publication in reversed(batch)):  # the newest is the last to give up
            self.delivery = None
            scope.reschedule(0)

    async def _deliver_unless_dropped(self, batch: list[Publication]) -> None:
        try:
            async with asyncio.timeout(None) as scope:
                self.delivery = batch, scope
                await self._deliver(batch)
        except TimeoutError:
            if not scope.expired():
                raise
        finally:
            self.delivery = None

    async def _send(self) -> None:
        batch: list[Publication] = []
        failure: Exception | None = None
        try:
            while self.waiting or self.postponed:
                if self.due:
                    self.due = False
                    self._resume()
                if batch := self._take():
                    await self._deliver_unless_dropped(batch)
                elif self.postponed:
                    self.more.clear()
                    await self.more.wait()
        except Exception as error:  # unexpected, such as an error raised by the user's token callback
            failure = error
        finally:
            self.on_idle(self.channel)
            for publication in (*batch, *self.postponed, *self.waiting):
                if publication.waiter and not publication.is_done():
                    publication.resolve(failure) if failure else publication.waiter.cancel()

    def _wake_in(self, pause: float) -> None:
        asyncio.get_running_loop().call_later(pause, self._wake)

    def _wake(self) -> None:
        self.due = True
        self.more.set()
