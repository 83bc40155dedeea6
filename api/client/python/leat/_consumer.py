from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import datetime
from typing import TYPE_CHECKING, Any

from leat._batch_retries import RetryBatches
from leat._errors import BatchError, Error, Nack, Snooze, Stop, decisive, is_release, reason, refusal, stack
from leat._message import Message, read
from leat._payload import PayloadError
from leat._reader import Item, Reader, Work
from leat._transport import Transport
from leat._values import duration, seconds, used
from leat.types import ConsumingFrame, DeliveriesFrame

if TYPE_CHECKING:
    from leat._sessions import Socket

log = logging.getLogger("leat")

ACK = {"type": "ack"}
RELEASE = {"type": "release"}
MAX_RECEIPTS = 500
"""in a frame"""
MAX_FRAMES = 64
"""settlements that wait for their responses"""
STALL = 0.1
"""how long all handlers have to be busy before deliveries pause, in seconds. Faster ones benefit from prefetching"""
LISTEN_EVERY = 0.1
"""for how many seconds handlers may begin without a wait for the frames that have arrived"""
LISTENER_TURNS = 3
"""turns of the event loop that take a frame from the socket to the listener"""


class Consumer(Reader):
    """Reads a queue, and settles its messages."""

    listed = "deliveries"

    def __init__(
        self,
        client: Transport,
        work: Work,
        parameters: Mapping[str, Any],
        full_retry_batches: bool,
        isolate_retries: bool,
    ) -> None:
        super().__init__(client, "/v1/queues/{name}/consume", work, parameters)
        self.finished: list[str] = []
        """receipts whose handlers have returned since the last working frame"""
        self.spared: list[str] = []
        """receipts of running handlers whose leases survived the previous connection"""
        self.expiry: asyncio.TimerHandle | None = None
        self.fifo = False
        self.held: dict[str, Item] = {}
        """by receipt: the messages that this connection has, and has not settled"""
        self.settlements: dict[str, Mapping[str, Any]] = {}
        """unconfirmed settlement frames, by receipt"""
        self.delivery = ""
        self.failed_keys: set[str] = set()
        """FIFO keys that failed in the latest delivery, more of which may come in later frames"""
        self.frames = 0
        self.sent: dict[int, tuple[Mapping[str, Any], list[str]]] = {}
        """by frame id: the settlements that wait for their responses, with their receipts"""
        self.acking = False
        """whether one of them is an ack. Further acks gather for the next frame meanwhile"""
        self.sendable = asyncio.Event()
        """set when another settlement may be ready to be sent"""
        self.extensions: dict[int, tuple[list[Item], float]] = {}
        """by frame id: the messages of an extension without a response yet, and the end of their new leases"""
        self.urgent: list[str] = []
        """receipts that arrived with little left of their leases"""
        self.extend_now = asyncio.Event()
        self.extend_every = 10.0
        self.extend_at = 0.0
        self.paused: bool | None = None
        """the pause state last sent on this connection"""
        self.stall: asyncio.TimerHandle | None = None
        """runs while all handlers are busy"""
        self.stalled = False
        self.returning = False
        """whether prefetched messages are on their way back to the queue"""
        self.calls = 0
        """how many handlers have begun"""
        self.listen_at = math.inf
        """from when on the next handler has to wait for the listener, by the clock of the event loop"""
        self.retries = RetryBatches(self.name(), work.max_batch or 1, full_retry_batches, isolate_retries)

    async def _run(self) -> None:
        try:
            await super()._run()
        finally:
            self._log_unsettled()

    def _log_unsettled(self) -> None:
        """Logs the acks and nacks that are still unconfirmed when the consumer has ended."""
        if receipts := [receipt for receipt, how in self.settlements.items() if how["type"] != "release"]:
            text = (
                "%s: handled, but not settled: the consumer ended without the broker's confirmation, "
                "so the messages may be delivered again (receipts %s)"
            )
            log.warning(text, self.name(), ", ".join(receipts))

    def begin(self, frame: ConsumingFrame) -> None:
        if self.log != frame["log"]:  # in another log, earlier receipts mean something else
            self._take_back(list(self.held))
            self.settlements = {}
        self.fifo = frame["mode"] == "fifo"
        self.extend_every = seconds("lease", frame["lease"]) / 3  # leaves time for two retries
        self.finished, self.paused, self.returning = [], None, False
        self.sent, self.acking, self.extensions, self.urgent = {}, False, {}, []
        self.extend_at = self.loop.time() + self.extend_every
        if self.expiry:
            self.expiry.cancel()
            self.expiry = None

    async def _serve(self, socket: Socket) -> None:
        keeping = asyncio.create_task(self._keep_leases(socket))
        try:
            await super()._serve(socket)
        finally:
            keeping.cancel()

    async def _keep_leases(self, socket: Socket) -> None:
        """Extends leases independently of settlements, which a busy consumer always has pending."""
        with suppress(Error):  # the listener notices a broken connection
            while True:
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(self.extend_at):
                        await self.extend_now.wait()
                self.extend_now.clear()
                receipts, self.urgent = self.urgent, []
                if self.loop.time() >= self.extend_at:
                    self.extend_at = self.loop.time() + self.extend_every
                    self._return_overdue()
                    sent = self._sent_receipts()
                    receipts = [r for r in self.held if r not in sent and self.settlements.get(r) is not RELEASE]
                await self._extend(socket, receipts)

    def lose(self, error: Error) -> None:
        """The broker has taken back all messages of the connection. Only an ack may still be in time.

        But if it has announced the end, those in handlers keep their leases, which the next connection extends.
        """
        if self.expiry:
            return  # already handled: there was no new connection since the last disconnect
        announced = error.problem is not None
        self.spared = [receipt for receipt, item in self.held.items() if announced and item in self.running]
        self._take_back(list(self.held.keys() - set(self.spared)))
        self.settlements = {receipt: how for receipt, how in self.settlements.items() if how is ACK}
        self.expiry = self.loop.call_at(self.extend_at + 2 * self.extend_every, self._take_back, self.spared)

    def _take_back(self, receipts: list[str]) -> None:
        """Cancels the handlers of messages whose leases were lost."""
        lost = {item for receipt in receipts if (item := self.held.pop(receipt, None))}
        self.drop(lambda item: item in lost)
        self.cancel(lost & self.running.keys())

    def _revoke(self, receipts: list[str]) -> None:
        """Gives up messages that this connection has lost. In a FIFO queue, those behind them must not overtake."""
        broken = {(delivery_of(item), item.lane) for receipt in receipts if (item := self.held.get(receipt))}
        if broken:
            self._take_back(receipts)
        if broken and self.fifo:
            self.failed_keys.update(key for delivery, key in broken if delivery == self.delivery and key is not None)
            self._release(self.drop(lambda item: (delivery_of(item), item.lane) in broken))

    def _release(self, items: list[Item]) -> None:
        """Releases messages that no handler has started, along with the later messages of their FIFO keys."""
        for item in items:
            self._settle(item.message.fields["receipt"], RELEASE)
            if self.fifo and delivery_of(item) == self.delivery:
                self.failed_keys.add(item.message.key)
            self.changed.set()

    def _return_overdue(self) -> None:
        """Releases the prefetched messages to other consumers if one has waited a whole lease period."""
        since = self.loop.time() - 3 * self.extend_every
        unsettled = (item for receipt, item in self.held.items() if receipt not in self.settlements)
        if any(item.received <= since and item not in self.running for item in unsettled):
            self._return_waiting()

    def _return_waiting(self) -> None:
        """Releases all waiting messages, and pauses until they are back in the queue, so that none overtakes another."""
        if waiting := self.drop():
            self._release(waiting)
            self.returning = True

    def start(self) -> None:
        super().start()
        if not self.stall and (self.handlers == self.work.concurrency or (self.handlers and self.alone)):
            self.stall = self.loop.call_later(STALL, self._stalled)

    def stop(self) -> None:
        super().stop()
        self._release(self.drop())
        self.sendable.set()  # the pause must not wait for the response to a settlement

    def _refuses_deliveries(self) -> bool:
        return self.returning or self.stopped.done()

    def _stalled(self) -> None:
        self.stalled = True
        self.changed.set()

    def hear(self, frame: Any) -> None:
        match frame["type"]:
            case "deliveries":
                self._accept(frame)
            case "revoked":
                self._revoke(frame["receipts"])
                self.start()
            case "heartbeat" if frame.get("paused"):
                self._return_waiting()
                self.cancel(item for item in self.running if not item.begun)  # which releases them
            case "settled" | "error" if frame.get("id") in self.extensions:
                self._extended(frame)
            case "settled" | "error" if frame.get("id") in self.sent:
                self._settled(frame)

    def _accept(self, frame: DeliveriesFrame) -> None:
        for fields in frame["deliveries"]:
            message, undecodable = read(fields, log=self.log)
            # Without FIFO, serialize by message id: after a lost lease, a message may be
            # redelivered while its handler is still running.
            item = Item(message, message.key if self.fifo else str(message.id), undecodable, fields.get("alone", False))
            item.received = self.loop.time()
            # The network or a suspended process may have delayed the frame, so extend at once if
            # half the lease is gone.
            now, lease = time.time(), 3 * self.extend_every
            item.until = min(now + lease, datetime.fromisoformat(fields["leaseUntil"]).timestamp())
            if item.until < now + lease / 2:
                self.urgent.append(fields["receipt"])
                self.extend_now.set()
            self.held[fields["receipt"]] = item
            if (delivery := delivery_of(item)) != self.delivery:
                self.delivery, self.failed_keys = delivery, set()
            if message.key in self.failed_keys or self._refuses_deliveries():
                self._release([item])
            else:
                self.push(item)
        self.start()

    def batch_limit(self, item: Item) -> int:
        return min(super().batch_limit(item), self.retries.limit(item.message))

    async def _handle_unless_ending(self, batch: list[Item]) -> BaseException | None:
        await self._await_listener()
        return await super()._handle_unless_ending(batch)

    async def _await_listener(self) -> None:
        """Lets the listener catch up if earlier handlers may have blocked the event loop. A pause may be waiting there."""
        while self.loop.time() >= self.listen_at:
            calls = self.calls
            for _ in range(LISTENER_TURNS):
                await asyncio.sleep(0)
            if self.calls == calls:  # no concurrent handler has blocked it again
                self.listen_at = math.inf
        self.calls += 1
        self.listen_at = min(self.listen_at, self.loop.time() + LISTEN_EVERY)

    async def handle(self, batch: list[Item]) -> BaseException | None:
        for item in batch:
            item.begun = True
        await self._tell_working([item.message.fields["receipt"] for item in batch])
        return await super().handle(batch)

    def decoded(self, batch: list[Item], decode: Callable[[Message], Message]) -> list[Message]:
        messages, failed_lanes = [], set()
        for item in batch:
            if item.lane in failed_lanes:  # the queue decides whether it may follow the failed message of its FIFO key
                item.verdict = Nack(action="release")
                continue
            try:
                if item.undecodable:
                    raise item.undecodable
                messages.append(decode(item.message))
                continue
            except Nack as nack:
                item.verdict = nack
            except PayloadError as error:
                log.warning("%s: message %d becomes a dead letter: %s", self.name(), item.message.id, error)
                item.verdict = Nack(str(error), action="deadLetter", error_class="PayloadError")
            failed_lanes.add(item.lane)
        return messages

    async def _tell_working(self, started: list[str]) -> None:
        """Reports the messages in handlers, so that a crash counts an attempt only for them."""
        if self.socket:
            frame, self.finished = used({"type": "working", "started": started, "finished": self.finished}), []
            with suppress(Error):  # the listener notices a broken connection
                await self.socket.send(frame)

    def finish(self, batch: list[Item], error: BaseException | None) -> None:
        if self.stall:
            self.stall.cancel()
        self.stall, self.stalled = None, False
        found = None if error is None else decisive(error)
        self._record_call(batch, found)
        results = iter(found.results if isinstance(found, BatchError) else ())
        for item in batch:
            result: object = next(results, error) if item.verdict is None else item.verdict
            if result is not None and not isinstance(result, BaseException):
                result = TypeError(f"no exception: {result!r}")
            self._finish(item, result)

    def _record_call(self, batch: list[Item], error: BaseException | None) -> None:
        """Tells self.retries how a call has ended. A release, a snooze or a cancellation tells it nothing."""
        given = [item.message for item in batch if item.verdict is None and item.undecodable is None]
        if not given:
            return
        if error is None or isinstance(error, BatchError):
            self.retries.succeeded(given)
        elif not batch[0].cancelled and not is_release(error):
            self.retries.failed(given)

    def _finish(self, item: Item, raised: BaseException | None) -> None:
        receipt, error = item.message.fields["receipt"], None if raised is None else decisive(raised)
        self.finished.append(receipt)
        if isinstance(error, Stop):
            self.stop()
        if item.message.log != self.log:
            return  # in the present log, its receipt may name another message
        if raised is None or isinstance(error, Stop):
            self._settle(receipt, ACK)  # ack even after a lost lease: the broker decides if it is too late
            return
        if self.held.get(receipt) is not item:
            return  # another consumer may have the message
        if item.cancelled and not isinstance(error, Snooze):
            self._settle(receipt, RELEASE)
        else:
            if not isinstance(error, Nack):
                log.warning("%s: message %d was not handled", self.name(), item.message.id, exc_info=raised)
            self._settle(receipt, settlement(raised))
        if self.fifo:  # later messages of the routing key must not overtake this one's redelivery
            if delivery_of(item) == self.delivery:
                self.failed_keys.add(item.message.key)
            self._release(self.drop(lambda other: other.lane == item.lane))

    async def report(self, socket: Socket) -> bool:
        self.returning = self.returning and RELEASE in self.settlements.values()
        if self.paused != (paused := self.stalled or self._refuses_deliveries()):
            if self.paused is None:
                # This tells the broker to start the processing timeout only when a handler starts.
                await self._tell_working([])
            self.paused = paused
            await socket.send({"type": "flow", "paused": paused})
        elif spared := [receipt for receipt in self.spared if receipt in self.held and receipt not in self.settlements]:
            await self._tell_working(spared)
            await self._extend(socket, spared)
            self.spared = []
        elif frames := self._take_frames():
            for frame in frames:
                await socket.send(frame)
        elif self.sent:
            await self.sendable.wait()
        else:
            return False
        return True

    def _settle(self, receipt: str, how: Mapping[str, Any]) -> None:
        self.settlements[receipt] = how
        if how is not ACK or not self.acking:
            self.sendable.set()

    def _sent_receipts(self) -> set[str]:
        return {receipt for _, receipts in self.sent.values() for receipt in receipts}

    def _take_frames(self) -> list[Mapping[str, Any]]:
        """Returns the frames that may be sent now. They do not wait for each other, so that they can share a commit."""
        self.sendable.clear()
        sent, acked_keys = self._sent_receipts(), set()
        groups: dict[object, tuple[Mapping[str, Any], list[str]]] = {}
        for receipt, how in self.settlements.items():
            if self.fifo and (item := self.held.get(receipt)):
                if how is ACK:
                    acked_keys.add(item.lane)
                elif how["type"] == "nack" and item.lane in acked_keys:
                    continue  # if the nack overtook the ack, that would reset the failures that the key's circuit counts
            if receipt not in sent and not (how is ACK and self.acking):
                groups.setdefault(None if how is ACK else tuple(how.items()), (how, []))[1].append(receipt)
        frames: list[Mapping[str, Any]] = []
        for how, receipts in list(groups.values())[: MAX_FRAMES - len(self.sent)]:
            self.frames += 1
            self.sent[self.frames] = how, receipts[:MAX_RECEIPTS]
            self.acking = self.acking or how is ACK
            frames.append({**how, "receipts": receipts[:MAX_RECEIPTS], "id": self.frames})
        return frames

    def _settled(self, response: Any) -> None:
        how, receipts = self.sent[response["id"]]
        if response["type"] == "error":
            error = refusal(response["problem"])
            if error.retryable or error.uncertain:
                self.loop.call_later(0.25, self._forget_frame, response["id"])
                return
            if how.get("action", "retry") != "retry" or "delay" in how:  # resend an invalid Nack as a plain one
                invalid = failure(f"{how.get('reason', 'snoozed')} ({error})", "Nack")
                self.settlements.update(dict.fromkeys(receipts, invalid))
                self._forget_frame(response["id"])
                return
            log.warning("%s: not settled, so the messages may come again: %s", self.name(), error)
        else:
            for failed in response["failed"]:
                log.warning("%s: handled, but not settled: %s", self.name(), failed["detail"])
        for receipt in receipts:
            self.settlements.pop(receipt, None)
            self.held.pop(receipt, None)
        self._forget_frame(response["id"])

    def _forget_frame(self, frame_id: int) -> None:
        """Ends the wait for a response. The settlements that the frame has left unconfirmed are sent again."""
        if (sent := self.sent.pop(frame_id, None)) and sent[0] is ACK:
            self.acking = False
        self.sendable.set()

    async def _extend(self, socket: Socket, receipts: list[str]) -> None:
        """Asks for new leases, and does not wait for the responses."""
        for start in range(0, len(receipts), MAX_RECEIPTS):
            part = receipts[start : start + MAX_RECEIPTS]
            items = [self.held[receipt] for receipt in part if receipt in self.held]
            self.frames += 1
            self.extensions[self.frames] = items, time.time() + 3 * self.extend_every
            await socket.send({"type": "extend", "id": self.frames, "receipts": part})

    def _is_settled(self, failed: Any) -> bool:
        """Returns whether an extension came after a settlement. A handler may ack its own message, in a transaction."""
        in_handler = self.held.get(failed["receipt"]) in self.running
        return failed["receipt"] in self.settlements or (failed["code"] == "already_settled" and in_handler)

    def _extended(self, frame: Any) -> None:
        items, until = self.extensions.pop(frame["id"])
        if frame["type"] == "settled":  # ignore an error frame: the next lease extension tries again
            self._revoke([lost["receipt"] for lost in frame["failed"] if not self._is_settled(lost)])
            for item in items:
                item.until = until
            self.start()


def delivery_of(item: Item) -> str:
    return str(item.message.fields["receipt"]).partition(":")[0]


def settlement(raised: BaseException) -> Mapping[str, Any]:
    """Returns the frame that settles a message whose handler has failed."""
    error = decisive(raised)
    if not isinstance(error, Nack):
        return {**failure(reason(error), type(error).__name__), "stack": stack(raised)}
    if error.action == "release" and error.delay is None:
        return RELEASE
    try:
        valid = error.delay is None or abs(seconds("delay", error.delay)) < 1e9
    except (TypeError, ValueError, OverflowError):
        valid = False
    if not valid or error.action not in ("retry", "deadLetter", "discard", "release"):
        return failure(f"{reason(error)} (the action or delay of the Nack is invalid)", "Nack")
    if error.action == "release" and error.delay is not None:
        return {"type": "release", "delay": duration("delay", max(seconds("delay", error.delay), 0))}
    frame = {
        "type": "nack",
        "action": error.action,
        "reason": reason(error) or "Nack",
        "errorClass": reason(Exception(error.error_class or "")),
        "delay": duration("delay", error.delay),
        "stack": "" if error is raised and error.__cause__ is None and error.__context__ is None else stack(raised),
    }
    return used(frame)


def failure(text: str, error_class: str) -> Mapping[str, Any]:
    return {"type": "nack", "reason": text or error_class, "errorClass": error_class}
