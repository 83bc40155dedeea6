"""Keeps a read model in a PostgreSQL database up to date."""

from __future__ import annotations

import asyncio
import itertools
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, NoReturn, TypeVar, cast

from leat._batch_limit import BatchLimit
from leat._database import ConnectionLost, Database, Interrupted, Outage, Refused
from leat._errors import Error, Stop
from leat._failures import Withdrawn
from leat._message import Message, dumps, pauses
from leat._offsets import Offsets, Rows
from leat._reader import GRACE, Work, log
from leat._subscription import Subscription
from leat._transaction import PartialCommit, WrongHandler, state_of
from leat._transport import is_transient
from leat._values import used
from leat._versions import EventStore
from leat.types import Alignment

T = TypeVar("T")

WATCH_EVERY = 5.0
ALIGN_TIMEOUT = 15.0
FROZEN_AFTER = 10.0
"""how long another runner's transaction may be idle while this one waits for its rows"""
LOCK_NOT_AVAILABLE = "55P03"


class Fatal(Exception):
    """Wraps an error that stops the runner and does not count as a message failure."""


class Projection(Subscription):
    """Applies each batch of a subscription in one transaction, together with its last offset."""

    def __init__(
        self,
        client: EventStore,
        parameters: Mapping[str, Any],
        handle: Callable[[Any, Any], object],
        connect: Callable[[], Any],
        table: str,
        max_batch: int,
        batches: bool,
    ) -> None:
        Work(cast(Any, handle), 1)  # raises if the handler is invalid
        if not callable(connect):
            raise TypeError("connect must be a function that returns a new connection")
        if not parameters["point"]:
            raise ValueError("a projection needs a point")
        super().__init__(client, Work(self.handle_batch, 1, max_batch), parameters, True, True)
        self.database = Database(connect, self.stopped)
        self.offsets = Offsets(self.database, table, parameters["name"], self.point)
        self.handler = handle
        self.takes_batches = batches
        self.bases: dict[int, object] = {}
        """by partition: what its next message follows. While that stays the same, a batch needs no check"""
        self.stopping = False
        """whether the handler has raised Stop"""
        self.applying = False
        """whether the running transaction has called the handler"""
        self.limit = BatchLimit(max_batch)
        self.handed: list[Message] = []
        """what the handler has had in the running transaction"""
        self.stored: list[Message] = []
        """what the earlier transactions of a failed batch have committed. The failure policy repeats these messages
        too, and they must not be taken for ones that the broker has redelivered"""
        self.stored_stop = False
        """whether the handler has raised Stop for one of them"""
        self.expects_repeats = False
        """whether holds make the point deliver messages again that are applied"""

    async def run(self) -> None:
        try:
            await super().run()
        finally:
            await self.database.disconnect()
            self.database.thread.close()

    def stop(self) -> None:
        if not self.stopped.done():  # only a handler is worth waiting for, since the database may be silent
            if self.database.busy.locked() and not self.applying:
                self.database.sever()
            self.loop.call_later(GRACE, self.database.sever)
        super().stop()

    async def _read(self) -> None:
        # Reach the database before subscribing, so that a projector that cannot connect does not
        # take the replication point from a working one.
        task = asyncio.create_task(self.prepare())
        try:
            await asyncio.wait({task, self.stopped}, return_when=asyncio.FIRST_COMPLETED)
            if task.done():
                task.result()
                task = asyncio.create_task(self.watch())
                await self.follow()
        except Interrupted:
            pass  # it must not reach run, where it would replace the caller's cancellation
        finally:
            # Cancelling is not enough: psycopg can swallow a cancellation, or replace it with a database error.
            self.stop()
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
        if self.failure is not None and not isinstance(self.failure, Interrupted):
            raise self.failure

    async def prepare(self) -> None:
        await self.persist([], partial(self.transact, self.offsets.create))

    async def follow(self) -> None:
        await super()._read()

    async def watch(self) -> None:
        """Notices a restore of the read model while no message arrives."""
        with suppress(Exception):  # on an error, align has already stopped the projector
            while not self.stopped.done():
                await self.align({})
                await asyncio.wait({self.stopped}, timeout=WATCH_EVERY)

    async def transact(self, step: Callable[..., Coroutine[Any, Any, T]], *arguments: object) -> T:
        return await self.database.transact(partial(self.database.run, step, *arguments))

    async def persist(self, rows: list[int], transaction: Callable[[], Awaitable[T]]) -> T:
        """Repeats a transaction that locks these rows until it ends without an outage."""
        backoff, idle = pauses(), FROZEN_AFTER
        while True:
            try:
                return await transaction()
            except (Refused, PartialCommit, WrongHandler) as error:
                cause = error.__cause__ if isinstance(error, Refused) else error
                self.fail(cause or error)  # stop the projector first, so that no message is blamed for the error
                raise Interrupted from None
            except Outage as outage:
                if self.stopped.done():
                    raise Interrupted from None
                log.warning("point %s: %s", self.point, outage)
                if state_of(outage) == LOCK_NOT_AVAILABLE and await self.evict(rows, idle):
                    idle *= 2  # wait longer, or two slow projectors could kill each other's sessions forever
            if (await asyncio.wait({self.stopped}, timeout=next(backoff)))[0]:
                raise Interrupted

    async def evict(self, rows: list[int], idle: float) -> bool:
        try:
            if await self.transact(self.offsets.evict, rows, idle):
                log.warning("point %s: ended the database session of a frozen runner", self.point)
                return True
        except Exception as error:
            log.warning("point %s: looking for a frozen runner: %s", self.point, error)
        return False

    async def align(self, firsts: Mapping[int, Message], parked: int | None = None) -> Rows | None:
        """Has the broker check the stored offsets, and whether these messages follow them.

        Returns the rows that were checked, or None if the messages have to be discarded. With the offset of a parked
        message instead, None means that this message has to wait.
        """
        locked: list[int] = []
        try:
            while True:
                check = partial(self.check, firsts, locked, parked)
                rows, result = await self.persist(locked, partial(self.database.transact, check))
                self.expects_repeats |= result.get("repeats", False)
                if "warning" in result:
                    log.warning("point %s: %s", self.point, result["warning"])
                if "mismatch" in result:
                    raise Error("offset_mismatch", result["mismatch"])
                if not (locked := result.get("lock", [])):
                    return None if result.get("discard") else rows
        except Interrupted:
            raise
        except Exception as error:
            self.fail(error)  # stop the projector first, so that no message is blamed for the error
            raise

    async def check(self, firsts: Mapping[int, Message], locked: list[int], parked: int | None) -> tuple[Rows, Alignment]:
        log_id = next(iter(firsts.values())).log if firsts else await self.log_of_broker()
        held = await self.database.run(self.offsets.lock, locked)
        await self.database.run(self.offsets.bind, log_id)
        body = {
            "offsets": [{"partition": n, "offset": offset, "messageId": id} for n, (offset, id) in held.rows.items()],
            "locked": locked,
            "next": [{"partition": n, "offset": m.offset, "messageId": m.id} for n, m in firsts.items()],
            "generation": max((m.generation for m in firsts.values()), default=0),
        }
        body = used(body) | ({} if parked is None else {"parked": parked})
        path, names = "/v1/streams/{name}/points/{point}/align", {"name": self.parameters["name"], "point": self.point}
        try:
            result: Alignment = await self.client._send("POST", path, names, dumps(body).encode(), ALIGN_TIMEOUT)
        except Exception as error:
            if not (isinstance(error, Error) and error.code in ("point_not_found", "channel_not_found")):
                raise_outage(error)
            result = {"discard": True}  # the subscription handles a missing point or stream
        held.rows |= {row["partition"]: (row["offset"], row["messageId"]) for row in result.get("store", [])}
        await self.database.run(self.offsets.save, held)
        return held.rows, result

    async def log_of_broker(self) -> str:
        try:
            identity = await self.client._send("GET", "/v1/log/identity", {}, None, ALIGN_TIMEOUT)
        except Exception as error:
            raise_outage(error)
        return str(identity["id"])

    async def handle_batch(self, batch: list[Message]) -> None:
        kept = [message for message in batch if message.raw or "leat-erased" not in message.headers]
        if not kept:
            return
        if any(message is kept[0] for message in self.stored):
            if self.stored_stop:
                raise Stop
            return
        self.stored = []
        self.stopping = False
        withdrawn = self.withdrawn
        try:
            for _, messages in itertools.groupby(kept, source_of):
                rest = list(messages)
                while rest:
                    await self.await_turn(rest[0], withdrawn)
                    left = await self.project(rest, withdrawn)
                    self.stored += rest[: len(rest) - len(left)]
                    self.stored_stop = self.stopping
                    rest = left
        except Withdrawn:
            pass  # nothing commits the rest of the batch
        except Fatal as fatal:
            self.fail(fatal.args[0])
            raise
        finally:
            self.applying = False
        self.stored = []
        if self.stopping:
            raise Stop

    async def project(self, batch: list[Message], withdrawn: asyncio.Future[None]) -> list[Message]:
        """Applies messages of one source, after a check if they may not follow the stored offsets.

        Returns those that are left for another transaction.
        """
        firsts = {partition_of(message): message for message in reversed(batch)}
        while True:
            applied, rest = await self.persist(list(firsts), partial(self.attempt, batch, firsts, withdrawn))
            if (rows := applied or await self.align(firsts)) is None:
                self.bases.clear()
                return []
            self.bases |= {n: basis_of(message, rows) for n, message in firsts.items()}
            if applied:
                return rest

    async def attempt(
        self, batch: list[Message], firsts: Mapping[int, Message], withdrawn: asyncio.Future[None]
    ) -> tuple[Rows | None, list[Message]]:
        """Runs apply in a transaction, for as many messages as the batch limit allows, and adjusts that limit."""
        size = self.limit.size
        self.handed = []
        try:
            rows, rest = await self.transact(self.apply, batch[:size], firsts, withdrawn)
        except ConnectionLost:
            if self.handed and not self.stopped.done():
                await self.shrink_batches()
            raise
        if self.handed:
            self.limit.grow()
        return rows, rest + batch[size:]

    async def shrink_batches(self) -> None:
        if not self.limit.shrink(len(self.handed)):
            return
        if len(self.handed) > 1:
            text = (
                "point %s: a batch may have outlasted a time limit of the database; going on with smaller batches of %d"
            )
            log.warning(text, self.point, self.limit.size)
            return
        await self.report_slow(self.handed[0])

    async def report_slow(self, message: Message) -> None:
        """Logs a message that is too slow on its own.

        It first commits the messages before it, because only a point's next message can be skipped.
        """
        if message.offset > 0:
            commit = self.client._commit(self.parameters["name"], self.point, message, message.offset - 1, ())
            with suppress(Exception):  # the next report tries again
                await self.database.unless_stopped(commit)
        text = (
            "point %s: offset %d (message %d): the database session keeps ending during one message, which may be too "
            "slow for transaction_timeout or idle_in_transaction_session_timeout; raise the limit, or skip the message"
        )
        log.warning(text, self.point, message.offset, message.id)

    async def apply(
        self, batch: list[Message], firsts: Mapping[int, Message], withdrawn: asyncio.Future[None]
    ) -> tuple[Rows | None, list[Message]]:
        """Applies a batch until the point is paused or moved, or the projector ends.

        Returns the new rows, or None if the batch needs a check, and the rest of it.
        """
        tx, held, passed = self.database.tx, await self.offsets.lock(list(firsts)), 0
        if any(self.bases.get(n) != basis_of(message, held.rows) for n, message in firsts.items()):
            return None, batch
        new: list[Message] = []
        rest = deque(batch)
        while rest and (new or not (self.paused or withdrawn.done() or self.is_ending())):
            message = rest.popleft()
            offset, id = held.rows[partition_of(message)]
            if message.id in self.erased:
                pass
            elif message.offset > offset:
                new.append(message)
                held.rows[partition_of(message)] = message.offset, message.id
            elif message.id > id:  # a newer id at an applied offset: the stream was replaced
                detail = "the stream has other messages than those that were applied: rebuild the read model"
                raise Fatal(Error("offset_mismatch", detail))
            else:
                passed += 1
            if not new or (self.takes_batches and rest):
                continue
            self.applying = True
            self.handed += new
            await tx.call(self.handler, new if self.takes_batches else new.pop())
            if tx.stop:  # the whole batch counts as handled, so finish it before stopping
                self.stopping, tx.stop = True, None
            if await tx.ended():  # the handler has committed, so its offset has to follow
                await self.offsets.save(held)
                await tx.commit()
                await tx.begin_with_id()
        await self.offsets.save(held)
        if passed and not self.expects_repeats:
            text = (
                "point %s: passed %d messages that were applied before, or that the point gave up on; "
                "to rebuild, delete its offsets in %s"
            )
            log.warning(text, self.point, passed, self.offsets.table.name)
        return held.rows, list(rest)


def raise_outage(error: Exception) -> NoReturn:
    """Raises the failure of a request to the broker as an Outage, unless the program itself has caused it."""
    if not (isinstance(error, Error) or is_transient(error)):
        raise error
    raise Outage(error, "the broker to check the stored offsets") from error


def partition_of(message: Message) -> int:
    return int(message.fields.get("lease", "0").partition(":")[0])


def source_of(message: Message) -> object:
    """Names the connection of a message. Within one source and lease, the broker omits no message."""
    return message.epoch, message.generation, message.reader


def basis_of(message: Message, rows: Rows) -> object:
    _, partitions = rows.get(-1, (-1, 0))
    return source_of(message), message.fields.get("lease"), rows.get(partition_of(message)), partitions
