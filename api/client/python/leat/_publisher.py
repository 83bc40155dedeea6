from __future__ import annotations

import asyncio
import dataclasses
import logging
from collections import deque
from collections.abc import Callable

from leat._errors import Error
from leat._message import pauses
from leat._transport import Transport
from leat.types import Published

log = logging.getLogger("leat")

MOST_MESSAGES = 1000
MOST_BYTES = 1 << 20
RETRY_FOR = 60.0
"""how long a message is repeated, in seconds"""


@dataclasses.dataclass(eq=False, slots=True)
class Publication:
    """A message that has no answer yet."""

    message: bytes
    repeatable: bool
    """whether it has a dedupId, so that repeating it never doubles it"""
    until: float
    answer: asyncio.Future[Published]
    uncertain: bool = False
    """whether an earlier attempt may have stored it"""


class Publisher:
    """Sends the messages of one channel in the order of the calls.

    While a request is on its way, new messages gather, and the next request has them all.
    """

    def __init__(self, client: Transport, channel: str, on_idle: Callable[[str], object]) -> None:
        self.on_idle = on_idle
        self.client = client
        self.channel = channel
        self.waiting: deque[Publication] = deque()
        self.task: asyncio.Task[None] | None = None

    async def publish(self, message: bytes, repeatable: bool) -> Published:
        loop = asyncio.get_running_loop()
        publication = Publication(message, repeatable, loop.time() + RETRY_FOR, loop.create_future())
        self.waiting.append(publication)
        if self.task is None:
            self.task = asyncio.create_task(self._send())
        return await publication.answer

    async def _send(self) -> None:
        batch: list[Publication] = []
        try:
            while self.waiting:
                batch = self._take()
                await self._deliver(batch)
        finally:
            self.on_idle(self.channel)
            for publication in (*batch, *self.waiting):
                publication.answer.cancel()  # only if something went wrong: all have answers

    def _take(self) -> list[Publication]:
        batch = [self.waiting.popleft()]
        size = len(batch[0].message)
        while self.waiting and len(batch) < MOST_MESSAGES and size + len(self.waiting[0].message) <= MOST_BYTES:
            batch.append(self.waiting.popleft())
            size += len(batch[-1].message)
        return batch

    async def _deliver(self, batch: list[Publication]) -> None:
        """Sends messages until each has an answer."""
        for pause in pauses():
            batch = [publication for publication in batch if not publication.answer.done()]
            if not batch:
                return
            try:
                answers = await self._post(batch)
            except Error as error:
                if len(batch) > 1 and error.status in (400, 409, 413, 422):
                    # One of the messages may be the reason.
                    await self._deliver(batch[: len(batch) // 2])
                    await self._deliver(batch[len(batch) // 2 :])
                    return
                answers = [error] * len(batch)
            failures = [f for p, answer in zip(batch, answers, strict=True) if (f := self._settle(p, answer))]
            if failures:
                pause = max(pause, failures[0].retry_after)
                log.warning("publish to %s: %s; trying again in %.2f s", self.channel, failures[0], pause)
                await asyncio.sleep(pause)

    async def _post(self, batch: list[Publication]) -> list[Published | Error]:
        body = b'{"messages":[' + b",".join(publication.message for publication in batch) + b"]}"
        result = await self.client._send(
            "POST", "/v1/channels/{name}/messages", {"name": self.channel, "partial": True}, body, silence=45
        )
        return [
            Error(error["code"], error["detail"], field=error.get("field"), retryable=error["code"] == "queue_full")
            if (error := answer.get("error"))
            else answer
            for answer in result["messages"]
        ]

    def _settle(self, publication: Publication, answer: Published | Error) -> Error | None:
        """Gives the answer to the caller. It returns an error after which the message has to be repeated."""
        if publication.answer.done():  # the caller has given up
            return None
        if not isinstance(answer, Error):
            publication.answer.set_result(answer)
            return None
        publication.uncertain |= answer.uncertain
        safe = publication.repeatable or not answer.uncertain
        if answer.retryable and safe and asyncio.get_running_loop().time() < publication.until:
            return answer
        publication.answer.set_exception(dataclasses.replace(answer, uncertain=publication.uncertain))
        return None
