from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Mapping
from typing import Any

import aiohttp

from leat._errors import Error, Nack, refusal
from leat._message import Handler, Message, duration
from leat._reader import Item, Reader
from leat._transport import Transport
from leat.types import ConsumingFrame, DeliveriesFrame

log = logging.getLogger("leat")

ACK = {"type": "ack"}
RELEASE = {"type": "release"}
MOST_RECEIPTS = 500
"""in a frame"""


class Consumer(Reader):
    """Reads a queue, and settles its messages."""

    def __init__(self, client: Transport, handle: Handler, concurrency: int, parameters: Mapping[str, Any]) -> None:
        super().__init__(client, "/v1/queues/{name}/consume", handle, concurrency, parameters)
        self.fifo = False
        self.held: dict[str, Item] = {}
        """by receipt: the messages that this connection has, and has not settled"""
        self.settlements: dict[str, Mapping[str, Any]] = {}
        """by receipt: frames that the broker has not answered"""
        self.frames = 0
        self.extend_every = 10.0
        self.extend_at = 0.0

    def begin(self, frame: ConsumingFrame) -> None:
        self.fifo = frame["mode"] == "fifo"
        self.extend_every = seconds(frame["lease"]) / 3  # so there are two more chances
        self._wait_to_extend()

    def _wait_to_extend(self) -> None:
        self.extend_at = self.loop.time() + self.extend_every
        self.loop.call_at(self.extend_at, self.changed.set)

    def lose(self, error: Error) -> None:
        """The broker has released all messages of the connection. Only an ack may still be in time."""
        self._take_back(list(self.held))
        self.settlements = {receipt: how for receipt, how in self.settlements.items() if how is ACK}

    def _take_back(self, receipts: list[str]) -> None:
        """Takes messages from their handlers, because another consumer may have them."""
        lost = {item for receipt in receipts if (item := self.held.pop(receipt, None))}
        self.drop(lambda item: item in lost)
        if not self.threads:
            self.cancel(lost & self.running.keys())

    def hear(self, frame: Any) -> None:
        match frame["type"]:
            case "deliveries":
                self._accept(frame)
            case "settled" | "error" if "id" in frame:
                self.answer(frame["id"], frame)

    def _accept(self, frame: DeliveriesFrame) -> None:
        for fields in frame["deliveries"]:
            item = Item(Message.of(fields), fields["routingKey"] if self.fifo else None)
            self.held[fields["receipt"]] = item
            self.push(item)
        self.start()

    def finish(self, item: Item, error: BaseException | None) -> None:
        receipt = item.message.fields["receipt"]
        if error is None:
            self.settlements[receipt] = ACK  # even if the lease was lost: only the broker knows whether it is too late
            return
        if self.held.get(receipt) is not item:
            return  # another consumer may have the message
        if self.stopped.done() and not isinstance(error, Exception):
            return  # the end of the connection releases it
        if not isinstance(error, Nack):
            log.warning("%s: message %d was not handled", self.name(), item.message.id, exc_info=error)
        self.settlements[receipt] = settlement(error)
        if self.fifo:  # later messages of the routing key must not overtake it
            for later in self.drop(lambda other: other.lane == item.lane):
                self.settlements[later.message.fields["receipt"]] = RELEASE

    async def report(self, socket: aiohttp.ClientWebSocketResponse) -> bool:
        if self.settlements:
            how = next(iter(self.settlements.values()))
            await self._settle(socket, how, [receipt for receipt, other in self.settlements.items() if other == how])
        elif self.loop.time() >= self.extend_at:
            self._wait_to_extend()
            await self._extend(socket, list(self.held))
        else:
            return False
        return True

    async def _settle(
        self, socket: aiohttp.ClientWebSocketResponse, how: Mapping[str, Any], receipts: list[str]
    ) -> None:
        receipts = receipts[:MOST_RECEIPTS]
        answer = await self._ask(socket, {**how, "receipts": receipts})
        if answer["type"] == "error":
            error = refusal(answer["problem"])
            if error.retryable or error.uncertain:
                await asyncio.sleep(0.25)
                return
            log.warning("%s: not settled, so the messages come again: %s", self.name(), error)
        else:
            for failed in answer["failed"]:
                log.warning("%s: handled, but not settled, so it comes again: %s", self.name(), failed["detail"])
        for receipt in receipts:
            self.settlements.pop(receipt)
            self.held.pop(receipt, None)

    async def _extend(self, socket: aiohttp.ClientWebSocketResponse, receipts: list[str]) -> None:
        for start in range(0, len(receipts), MOST_RECEIPTS):
            answer = await self._ask(socket, {"type": "extend", "receipts": receipts[start : start + MOST_RECEIPTS]})
            self._take_back([failed["receipt"] for failed in answer.get("failed", ())])

    async def _ask(self, socket: aiohttp.ClientWebSocketResponse, frame: Mapping[str, Any]) -> Any:
        self.frames += 1
        return await self.ask(socket, self.frames, {**frame, "id": self.frames})


def settlement(error: BaseException) -> Mapping[str, Any]:
    """Returns the frame that settles a message whose handler has failed."""
    if not isinstance(error, Nack):
        return {"type": "nack", "reason": reason(error), "errorClass": type(error).__name__}
    if error.action == "release":
        return RELEASE
    frame = {
        "type": "nack",
        "action": error.action,
        "reason": reason(error),
        "errorClass": error.error_class,
        "delay": duration(error.delay),
    }
    return {field: value for field, value in frame.items() if value}


def reason(error: BaseException) -> str:
    """Returns the text of an exception, without what the broker would refuse."""
    return str(error)[:4096].replace("\0", "\ufffd").encode(errors="replace").decode()


def seconds(duration: str) -> float:
    """Reads a duration such as 1m30s."""
    units = {"h": 3600, "m": 60, "s": 1, "ms": 1e-3, "µs": 1e-6, "ns": 1e-9}
    return sum(float(number) * units[unit] for number, unit in re.findall(r"([\d.]+)([a-zµ]+)", duration))
