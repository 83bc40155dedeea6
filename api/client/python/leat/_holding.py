"""A projector whose point holds the keys of poison messages, and which applies the parked messages itself."""

from __future__ import annotations

import asyncio
import dataclasses
from functools import partial
from typing import Any

from leat._consumer import Consumer
from leat._database import Interrupted, Outage
from leat._errors import Error, Nack
from leat._inbox import Inbox, Statements
from leat._message import Message, dumps
from leat._projection import ALIGN_TIMEOUT, Projection
from leat._reader import Work, log
from leat._transport import is_transient
from leat._values import used

PREFETCH = 20
CHECK_EVERY = 0.5


class HoldingProjection(Projection):
    """Consumes the parking queue beside the stream, with the same handler and the same connection."""

    def __init__(self, queue: str, inbox: Statements | None, *projection: Any) -> None:
        if not isinstance(queue, str) or not queue:
            raise TypeError("hold_keys_in must be the name of a queue")
        if inbox is not None and not isinstance(inbox, Statements):
            raise TypeError("inbox must be an Inbox or an AsyncInbox")
        super().__init__(*projection)
        self.queue, self.inbox = queue, inbox or Inbox(queue)

    async def prepare(self) -> None:
        await super().prepare()
        await self.persist([], partial(self.transact, self.create_inbox))
        await self.persist([], self.declare)

    async def create_inbox(self) -> None:
        await self.inbox._create_in(self.database.tx)

    async def declare(self) -> None:
        """Has the broker declare what is missing of the point and its queue."""
        body = dumps(used({"partitions": self.parameters["partitions"], "holdKeysIn": self.queue})).encode()
        names = {"name": self.parameters["name"], "point": self.point}
        try:
            await self.client._send("PUT", "/v1/streams/{name}/points/{point}", names, body, ALIGN_TIMEOUT)
        except Exception as error:
            is_wrong_address = isinstance(error, Error) and error.code == "unexpected_answer" and not error.retryable
            if is_transient(error) and not is_wrong_address:
                raise Outage(error, "the broker to declare the parking queue") from error
            raise

    async def follow(self) -> None:
        # As in the stream, a batch gives what the handler publishes no automatic cause.
        consumer = Consumer(self.client, Work(self.repair, 1, 1), {"name": self.queue, "prefetch": PREFETCH}, False, False)
        self.stopped.add_done_callback(lambda _: consumer.stop())
        consuming = asyncio.create_task(self.consume(consumer))
        try:
            await super().follow()
        finally:
            self.stop()
            await consuming

    async def consume(self, consumer: Consumer) -> None:
        try:
            await consumer.run()
        except (Exception, SystemExit, KeyboardInterrupt) as error:
            self.fail(error)
        finally:
            self.stop()

    async def repair(self, batch: list[Message]) -> None:
        try:
            await self.await_repair(batch[0])
            stop = await self.persist([0], partial(self.transact, self.apply_parked, batch[0]))
        except Interrupted:
            raise Nack("the projector has ended", action="release") from None
        finally:
            self.applying = False
        if stop:
            raise stop

    async def await_repair(self, parked: Message) -> None:
        """Waits until the read model has all that precedes a parked message, which it may have lost in a restore."""
        is_ready = partial(self.align, {}, parked.fields.get("offset"))
        try:
            if await is_ready() is None:
                log.warning("point %s: parked message %d waits until the point has passed it again", self.point, parked.id)
                while await is_ready() is None:
                    await asyncio.wait({self.stopped}, timeout=CHECK_EVERY)
        except Exception:  # align has stopped the projector, and the message is not to blame
            raise Interrupted from None

    async def apply_parked(self, parked: Message) -> BaseException | None:
        """Calls the handler, unless the inbox has the message. Returns the Stop that the handler has raised.

        It locks the stored offset of partition 0, because outside a group, a handler may rely on running alone, and
        standbys get parked messages too.
        """
        tx = self.database.tx
        await self.offsets.lock([0])
        is_new, _ = await self.inbox._enter(tx, parked, None)
        if is_new:
            self.applying = True
            message = original_of(parked, self.parameters["name"])
            await tx.call(self.handler, [message] if self.takes_batches else message)
        stop, tx.stop = tx.stop, None
        return stop


def original_of(parked: Message, stream: str) -> Message:
    """Returns a parked message as the stream has it, but with the copy's content, which may have been corrected."""
    header = parked.headers.get("leat-parked")
    known = {name: header[name] for name in ("messageId", "publishedAt") if isinstance(header, dict) and name in header}
    fields = {**parked.fields, "messageId": parked.fields["originMessageId"], **known}
    return dataclasses.replace(parked, id=fields["messageId"], fields=fields, stream=stream)
