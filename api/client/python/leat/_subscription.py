from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import inspect
import itertools
import time
import uuid
from collections import deque
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from leat._errors import Error, Stop, is_release, refusal
from leat._failures import NEEDS, EndedInBatch, Withdrawn, until_given_up
from leat._finished import Finished
from leat._message import Message, read
from leat._reader import Item, Outcome, Reader, Work, log
from leat._transport import is_transient
from leat._versions import EventStore
from leat.types import StreamMessage, SubscribedFrame

if TYPE_CHECKING:
    from leat._sessions import Socket

WINDOW = 1000
"""the maximum number of received but unhandled messages"""
ACK_GAP = 0.005
"""the least time between acks that count as commits, so that a busy subscription sends one for many messages"""
RUN = 0.005
"""for how long a thread takes further messages by itself, in seconds. Then other greenlets get their turn, and the
event loop has to show that it is not blocked, since only it hears of a pause"""
SNOOZE_WARNING = (
    "snoozes and releases are only for queues: in a stream, they count as failures. "
    "Wait in the handler, or give the point a longer backoff and more attempts"
)


def tenure(item: Item) -> tuple[str | None, int]:
    """Identifies the assignment of the point or partition under which a message was received."""
    return item.message.fields.get("lease"), item.message.generation


class Subscription(Reader):
    """Reads a stream, and commits what was handled.

    In a group, each partition has a lease, and its own progress. Without a group, there is only the lease "".

    A change of threads costs more than most plain handlers. So after a success, the handler's thread finishes the
    message and takes the next one, as the event loop would. Such a run holds one message at a time: the others stay
    in the buffer, where a pause, a reset or an erasure finds them. self.lock also guards the progress.
    """

    listed = "messages"
    client: EventStore

    def __init__(
        self, client: EventStore, work: Work, parameters: Mapping[str, Any], auto_commit: bool, report_failures: bool
    ) -> None:
        self.commits = auto_commit and bool(parameters["point"])
        if report_failures and (not self.commits or work.concurrency > 1):
            raise ValueError(NEEDS)
        super().__init__(client, "/v1/streams/{name}/subscribe", work, parameters)
        self.report_failures = report_failures
        self.has_runs = self.threads is not None and work.max_batch is None
        self.wake_due = False
        """whether the event loop is about to look at the progress of runs"""
        self.parameters["handover"] = True if parameters["point"] else None
        self.leaving: set[str] = set()
        """lost leases whose partitions wait for this member's handlers"""
        self.parameters["window"] = WINDOW
        if self.parameters.get("windowBytes") is None:
            self.parameters["windowBytes"] = max(8, 2 * work.concurrency) << 20
        self.window_bytes: int = self.parameters["windowBytes"]
        if self.window_bytes < 1:
            raise ValueError("window_bytes must be at least 1")
        self.window_full = False
        """whether bytes have filled the window of this connection, so that the broker waits for each ack"""
        self.point = self.parameters["point"]
        self.named = self.parameters["member"] is not None
        if self.point and not self.named:
            self.parameters["member"] = uuid.uuid4().hex
        self.epoch = 0
        self.generation = 0
        """of the point"""
        self.partition_count = 0
        self.split_at = 0
        """the first generation with this number of partitions"""
        self.paused = ""
        self.resumed: asyncio.Future[None] = self.loop.create_future()
        """done when the present or the next pause ends"""
        self.withdrawn: asyncio.Future[None] = self.loop.create_future()
        """done when the messages received so far no longer count"""
        self.revoked: set[tuple[str | None, int]] = set()
        """assignments that the broker has rejected. Their buffered messages must not overtake a failed one"""
        self.erased: set[int] = set()
        """the ids of messages that were erased after their batch had begun"""
        self.finished = Finished()
        self.group = False
        self.active: bool | None = None
        """whether this member has a partition; None before its first assignment"""
        self.progress: dict[str, deque[Item | int]] = {}
        """by lease: received messages, and offsets that mark progress past filtered-out messages"""
        self.handled: dict[str, int] = {}
        """by lease: the offset before which everything was handled"""
        self.told: dict[str, int] = {}
        """by lease: the offset last reported on this connection"""
        self.began: dict[str, int] = {}
        """the value of self.told when this connection began"""
        self.auto = False
        """whether the broker commits what is acked on this connection"""
        self.auto_due = False
        """whether this connection has yet to enable auto-commit"""
        self.holds_keys = False
        self.ack_awaited = asyncio.Event()
        """set when all received messages are handled, and the broker may be waiting for their ack at a held message"""
        self.erasures_due = False
        """whether this connection has yet to ask for erased messages"""
        self.try_due = False
        """whether this connection has yet to ask for a try at a stopped point"""
        self.had: set[str] = set()
        """with report_failures: the partitions of which it has received messages"""
        self.received = 0
        """the offset after the last received message"""
        self.seen = 0
        """the offset that this connection has reached"""
        self.committed = 0
        self.moved = False
        """whether the next connection starts over at the point's offset, as after a reset"""
        self.marked = 0.0
        self.snooze_logged = False

    def begin(self, frame: SubscribedFrame) -> None:
        leases = frame.get("leases")
        first = not self.epoch
        if not first and self.group and not frame["resumed"]:
            raise Error("point_not_found", f"The point {self.point} was deleted.")
        self.epoch = self.parameters["epoch"] = frame["epoch"]
        self.parameters["log"] = frame.get("log")  # a broker of another log refuses the next connection
        generation = frame.get("generation", 0)
        if frame["resumed"] and self.generation not in (0, generation):
            self.moved = True  # the point was reset while this client was disconnected
        if self.paused or frame.get("paused"):
            self.moved = True  # the broker reports erasures only for the messages of this connection
        self.erasures_due = "point" in frame
        self.try_due = self.report_failures and frame.get("tries", False)
        self.holds_keys = frame.get("holdKeys", False)
        self.generation = generation
        if (count := frame.get("partitionCount", 0)) != self.partition_count:
            self.partition_count, self.split_at = count, generation
        self.parameters["reader"] = frame.get("reader")
        self._note_pause(frame.get("paused", ""))
        self.group = leases is not None
        if leases is not None:
            self._note_role(bool(leases))
        self.seen = frame["next"]
        self.leaving.clear()
        self.window_full = False
        self.told = {} if self.group else {"": self.seen}
        self.began, self.auto, self.auto_due = dict(self.told), False, self.commits
        if first or self.group or self.moved or self.seen < self.committed:
            # The buffered messages are obsolete: reassigned, skipped by the reset, or about to be
            # redelivered.
            self._withdraw()
            self.withdrawn = self.loop.create_future()
            self.progress = {lease: deque() for lease in ([""] if leases is None else leases)}
            self.handled = {}
            self.received, self.committed, self.moved = self.seen, 0, False
        with self.lock:
            self._accept([], self.seen)

    def _note_pause(self, reason: str, is_try: bool = False) -> None:
        before, self.paused = self.paused, reason
        if is_try:
            log.warning("%s: trying the message at which the point %s has stopped", self.name(), self.point)
        if reason and reason != before:
            log.warning("%s: waiting, because the point %s is paused: %s", self.name(), self.point, reason)
        elif before and not reason:
            if not is_try:
                log.info("%s: the point %s was resumed", self.name(), self.point)
            self.resumed.set_result(None)
            self.resumed = self.loop.create_future()

    def start(self) -> None:
        if not self.paused:
            super().start()
        if self.holds_keys and not self.running:
            self.ack_awaited.set()

    async def await_turn(self, message: Message, withdrawn: asyncio.Future[None]) -> None:
        """Waits in the middle of a batch while the point is paused. Raises Withdrawn or EndedInBatch.

        The batch's earlier messages must be finished, because a pause or the reader's end commits them.
        """
        if self.is_ending():
            self.stop()
        while (self.paused or self.stopped.done()) and not withdrawn.done():
            self.finish(list(itertools.takewhile(lambda item: item.message.id != message.id, self.running)), None)
            self.changed.set()
            if self.stopped.done():
                raise EndedInBatch
            await asyncio.wait({self.resumed, self.stopped, withdrawn}, return_when=asyncio.FIRST_COMPLETED)
        if withdrawn.done():
            for item in self.running:
                item.given_up |= item.message.offset >= message.offset
            raise Withdrawn

    def _note_role(self, active: bool) -> None:
        if active and not self.active:
            note = log.info if self.active is None else log.warning  # a takeover is as visible as the wait before it
            note("%s: this reader of the point %s is now active", self.name(), self.point)
        elif active != self.active:
            log.warning("%s: waiting as a standby, because another reader has the point %s", self.name(), self.point)
        self.active = active

    def _withdraw(self) -> None:
        """Gives up the messages received so far: none is started or retried any more."""
        if not self.withdrawn.done():
            self.withdrawn.set_result(None)
        self.drop()

    async def _serve(self, socket: Socket) -> None:
        try:
            await super()._serve(socket)
        except Error as error:
            # Another member may get the partitions at any moment now, even before the socket is closed.
            if self.group or error.code == "point_moved":
                self.moved = True
                self._withdraw()
            raise

    def lose(self, error: Error) -> None:
        self.moved = self.moved or error.code == "point_moved"
        if self.epoch:  # resume here; with a replication point, "from" only detects data lost in a restore
            self.parameters["from"] = self.received

    async def is_final(self, error: Error) -> bool:
        if error.code != "point_taken" or self.named:
            return await super().is_final(error)
        # Our own earlier, dropped connection may have reached the broker late and taken over the
        # replication point. So give up only if another member holds the point.
        try:
            point = await self.client.call(
                "GET", "/v1/streams/{name}/points/{point}", name=self.parameters["name"], point=self.point
            )
        except Exception as refused:
            return not is_transient(refused)
        return any(reader["member"] != self.parameters["member"] for reader in point["members"])

    async def await_room(self) -> None:
        # Without a point, a new connection continues after the buffered messages, and would add a window to them.
        while not self.point and not self.stopped.done():
            sizes = [len(item.message.raw) for item in self.waiting()]
            if len(sizes) <= WINDOW // 2 and sum(sizes) <= self.window_bytes // 2:
                return
            self.changed.clear()
            await self.changed.wait()

    def hear(self, frame: Any) -> None:
        match frame["type"]:
            case "messages" | "heartbeat" if "next" in frame:
                self._note_pause(frame.get("paused", ""), frame.get("trying", False))
                self.window_full |= frame.get("windowFull", False)
                with self.lock:
                    self._accept(frame.get("messages", []), frame["next"])
            case "erased":
                with self.lock:
                    self._replace(frame["messages"])
            case "assigned":
                self._assign(frame["leases"])
            case "committed" | "error" if "offset" in frame:
                self.respond((frame.get("lease", ""), frame["offset"]), frame)

    def _accept(self, messages: list[StreamMessage], next: int) -> None:
        reader, stream = self.parameters["reader"] or "", self.parameters["name"]
        for fields in messages:
            if self.report_failures:
                self.had.add(fields.get("lease", "0").partition(":")[0])
            if not self.group and fields["offset"] < self.received:
                continue  # already buffered or handled
            self.received = max(self.received, fields["offset"] + 1)
            message, undecodable = read(fields, self.epoch, self.generation, reader, stream, self.log)
            item = Item(message, message.key if self.work.concurrency > 1 else None, undecodable)
            self.progress[fields.get("lease", "")].append(item)
            self.push(item)
            if self.group and self.partition_count == 1:
                self.finished.receive(message)
        self.seen = next
        if not self.group and next > self.received:
            self.received = next
            self._pass(next)
        elif self.group and self.parameters["key"] and self.loop.time() > self.marked + 1:
            self.marked = self.loop.time()
            self._pass(next)  # the client must commit past filtered-out messages
        self.changed.set()
        self.start()

    def _replace(self, messages: list[StreamMessage]) -> None:
        """Replaces buffered messages with their erased form. Each keeps its place, so none is skipped or repeated."""
        erased = {fields["messageId"]: fields for fields in messages}
        for item in itertools.chain(self.running, self.waiting()):
            old = item.message
            if fields := erased.get(old.id):
                lease = {"lease": old.fields["lease"]} if "lease" in old.fields else {}
                place = old.epoch, old.generation, old.reader, old.stream, old.log
                item.message, item.undecodable = read({**fields, **lease}, *place)
                if item in self.running:
                    self.erased.add(old.id)

    def _pass(self, next: int) -> None:
        """Records progress past filtered-out messages."""
        for lease in self.progress.keys() - self.leaving:
            self.progress[lease].append(next)
            self._advance(lease)

    def _advance(self, lease: str) -> None:
        progress = self.progress.get(lease)
        while progress:
            first = progress[0]
            if isinstance(first, Item) and not first.done:
                break
            self.handled[lease] = first.message.offset + 1 if isinstance(first, Item) else first
            progress.popleft()

    def _assign(self, leases: list[str]) -> None:
        """Takes the partitions that this member of a group has now."""
        self.drop(lambda item: item.message.fields["lease"] not in leases)
        self._note_role(bool(leases))
        self.leaving = self.progress.keys() - set(leases)
        self.progress |= {lease: deque() for lease in leases if lease not in self.progress}
        self.changed.set()

    def decoded(self, batch: list[Item], decode: Callable[[Message], Message]) -> list[Message]:
        if batch[0].undecodable:
            raise batch[0].undecodable
        # An erased message has no payload, and would stop the subscription for good.
        return [decode(item.message) for item in batch if item.message.raw or "leat-erased" not in item.message.headers]

    async def handle(self, batch: list[Item]) -> BaseException | None:
        self.erased.clear()
        withdrawn = self.withdrawn
        if self.has_runs and self._may_run(batch[0], withdrawn):
            result = await self._call_handler(batch, functools.partial(self._call_run, withdrawn))
            if self.report_failures and result is not None:
                result = await self._retry(batch[0], result, withdrawn)
        elif batch := [item for item in batch if item.message not in self.finished]:
            result = await (self._apply_policy(batch, withdrawn) if self.report_failures else self._call_handler(batch))
        else:
            return None
        for item in batch:
            if result is None and not item.given_up:
                self.finished.add(item.message)
        return result

    def _may_run(self, item: Item, withdrawn: asyncio.Future[None]) -> bool:
        """Returns whether a message needs nothing but a call of the handler."""
        if self.paused or withdrawn.done() or item.undecodable or item.message in self.finished:
            return False
        return not (self.revoked and tenure(item) in self.revoked)

    def _call_run(self, withdrawn: asyncio.Future[None], batch: list[Item]) -> Outcome:
        """Handles a run in the handler's thread. Returns the outcome of its last message, which stays in the batch."""
        until = time.monotonic() + RUN
        while True:
            outcome = result, error = contextvars.copy_context().run(self.call_plain, batch)
            if error is not None:
                if not self.report_failures:  # the other threads must not go on until the event loop has heard of it
                    self.stop_requested = True
                return outcome
            unfinished = result is not None and inspect.isawaitable(result)
            if unfinished or time.monotonic() >= until or not self._take_next(batch, withdrawn):
                return outcome
            if not self.wake_due:  # the next handler may be slow, and must not delay the acks of those before it
                self.wake_due = True
                self.loop.call_soon_threadsafe(self.loop.call_later, ACK_GAP, self._wake)

    def _take_next(self, batch: list[Item], withdrawn: asyncio.Future[None]) -> bool:
        """Finishes the message of a batch, and puts the next one in its place. If there is none, it does neither."""
        with self.lock:
            item = batch[0]
            source = self.ready or (item.lane is not None and self.behind[item.lane])
            if not source or self.is_ending() or not self._may_run(following := source[0], withdrawn):
                return False
            self.finished.add(item.message)
            self._complete(item)
            if item.lane is not None:
                self.free_lane(item.lane)
            self.running[following], batch[0], following.in_thread = self.running[item], following, True
            del self.running[item]
            self.ready.popleft()
            return True

    def _wake(self) -> None:
        self.wake_due = False
        self.changed.set()

    async def _apply_policy(self, batch: list[Item], withdrawn: asyncio.Future[None]) -> BaseException | None:
        for item in batch:
            item.given_up = tenure(item) in self.revoked
        batch = [item for item in batch if not item.given_up]
        if len(batch) > 1:
            result = await self._call_handler(batch)
            if result is None or isinstance(result, Stop | SystemExit | KeyboardInterrupt) or self.stopped.done():
                return result
            text = "%s: a batch failed; retrying its messages one by one from offset %d"
            log.warning(text, self.name(), batch[0].message.offset, exc_info=result)
        stop = None
        for item in batch:  # one by one, to find the message that fails
            if tenure(item) in self.revoked:
                item.given_up = True
                continue
            result = await self._retry(item, await self._attempt(item, withdrawn), withdrawn)
            if isinstance(result, Stop):
                stop = result
            elif result is not None:
                return result
        return stop

    async def _retry(
        self, item: Item, first: BaseException | None, withdrawn: asyncio.Future[None]
    ) -> BaseException | None:
        """Applies the point's failure policy to the result of a message's first attempt."""
        stream, retry = self.parameters["name"], functools.partial(self._attempt, item, withdrawn)
        result = await until_given_up(
            self.client, stream, self.point, item.message, first, retry, self.stopped, withdrawn
        )
        if not isinstance(result, Withdrawn):
            return result
        item.given_up = True
        if not withdrawn.done():
            self.revoked.add(tenure(item))
        return None

    async def _attempt(self, item: Item, withdrawn: asyncio.Future[None]) -> BaseException | None:
        try:
            await self.await_turn(item.message, withdrawn)
        except (Withdrawn, EndedInBatch) as error:
            return error
        return await self._call_handler([item])

    async def _call_handler(
        self, batch: list[Item], call_plain: Callable[[list[Item]], Outcome] | None = None
    ) -> BaseException | None:
        result = await self.invoke(batch, call_plain or self.call_plain)
        if result is not None and not self.snooze_logged and is_release(result):
            self.snooze_logged = True
            log.warning("%s: %s", self.name(), SNOOZE_WARNING)
        return result

    def finish(self, batch: list[Item], error: BaseException | None) -> None:
        if isinstance(error, EndedInBatch):
            return
        if error is None:
            with self.lock:
                for item in batch:
                    self._complete(item)
        elif not batch[0].cancelled or isinstance(error, Exception):
            self.fail(error)
            if self.work.concurrency > 1 and error is not self.failure:  # the caller gets only the first failure
                log.warning("%s: offset %d failed too", self.name(), batch[0].message.offset, exc_info=error)

    def _complete(self, item: Item) -> None:
        item.done = True
        self._advance(item.message.fields.get("lease", ""))

    async def _hand_over(self, socket: Socket) -> bool:
        """Gives up a lost partition on which no handler works, and returns whether there was one."""
        with self.lock:
            running = list(self.running)
        if any(item.message.generation < self.split_at for item in running):
            return False  # a message from before a split may be in any partition now
        busy = {item.message.fields["lease"].partition(":")[0] for item in running}
        for lease in self.leaving:
            if lease.partition(":")[0] in busy:
                continue
            frame: dict[str, Any] = {"type": "handover", "lease": lease}
            if (next := self.handled.pop(lease, 0)) and self.commits:
                frame["offset"] = next - 1
            self.leaving.remove(lease)
            del self.progress[lease]
            await socket.send(frame)
            return True
        return False

    async def report(self, socket: Socket) -> bool:
        if self.leaving and await self._hand_over(socket):
            return True
        if self.erasures_due:
            self.erasures_due = False
            await socket.send({"type": "acceptErased"})
        if self.try_due:
            self.try_due = False
            await socket.send({"type": "acceptTry", "had": sorted(map(int, self.had))})
        if self.auto_due:
            self.auto, self.auto_due = True, False
            await socket.send({"type": "autoCommit"})
        if self.auto and self.stopped.done():  # make the last commit explicit, to get it confirmed
            self.auto, self.told = False, self.began
        acked, eager = False, self.auto or self.window_full
        self.ack_awaited.clear()
        for lease, next in self.handled.copy().items():
            if not self.group:
                next = min(next, self.seen)
            unreported = next - self.told.get(lease, 0)
            if lease in self.leaving or unreported <= 0:
                continue
            if self.commits and not self.auto:
                await self._commit(socket, lease, next)
                return True
            if eager or unreported >= WINDOW // 4 // len(self.handled):  # acks also refill the flow-control window
                self.told[lease], acked = next, True
                frame = {"type": "ack", "offset": next - 1}
                await socket.send(frame | {"lease": lease} if lease else frame)
        if acked and eager:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(ACK_GAP):
                    await self.ack_awaited.wait()
        return acked

    async def _commit(self, socket: Socket, lease: str, next: int) -> None:
        frame = {"type": "commit", "offset": next - 1, "epoch": self.epoch}
        if lease:
            frame["lease"] = lease
        response = await self.ask(socket, (lease, next - 1), frame)
        if response["type"] == "error":
            error = refusal(response["problem"])
            ending = error.code == "point_moved" or (error.code == "point_taken" and not lease)
            if ending or error.retryable or error.uncertain:
                await asyncio.sleep(0.5)
                return
            if error.code not in ("commit_behind", "point_taken"):
                raise error
        self.told[lease] = next
        if not self.group:
            self.committed = next
