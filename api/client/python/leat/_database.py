"""The connection of a projector to the database of its read model."""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from queue import SimpleQueue
from threading import Thread
from typing import Any, TypeVar

from leat._transaction import PartialCommit, Transaction, settled, to_its_end

T = TypeVar("T")

TEMPORARY = re.compile("08|40|53|57P|55P03|25006")
"""the SQLSTATEs for which no message is to blame: a lost connection, a deadlock or serialization failure, a lack of
resources, a shutdown, a lock timeout, and a primary that has become read-only"""
WRONG_PASSWORD = re.compile("password authentication failed|SASL authentication failed|no password supplied")
WRONG_TARGET = re.compile("(database|role) .* does not exist|no pg_hba.conf entry|permission denied for database")
"""ends only a runner that has never connected, because a restore drops the database. libpq gives no SQLSTATE here"""


class Refused(Exception):
    """Its cause is a failure to connect that waiting cannot fix."""


class Interrupted(Exception):
    """The runner ended while it waited."""


class Outage(Exception):
    """Makes the runner wait and repeat a transaction."""

    def __init__(self, error: Exception, of: str = "the database of the read model") -> None:
        super().__init__(f"waiting for {of}: {error}")


def state_of(error: BaseException | None) -> str:
    """Returns the SQLSTATE of an error of psycopg 2 or 3, which may be the cause of this one."""
    for _ in range(10):  # limit the depth, because exception causes can form a cycle
        if state := getattr(error, "sqlstate", None) or getattr(error, "pgcode", None):
            return str(state)
        error = getattr(error, "__cause__", None)
    return ""


class Database:
    """One connection of psycopg. The steps of a plain one run in a thread."""

    tx: Transaction

    def __init__(self, connect: Callable[[], Any], stopped: asyncio.Future[Any]) -> None:
        self.connect, self.stopped = connect, stopped
        self.busy = asyncio.Lock()
        self.connection: Any = None
        self.has_connected = False
        self.calls: SimpleQueue[tuple[Future[Any], Callable[[], object]] | None] = SimpleQueue()
        # Python would wait at its exit for the thread of an executor, which may be connecting to a silent host.
        Thread(target=self.serve, name="leat", daemon=True).start()

    def serve(self) -> None:
        for future, call in iter(self.calls.get, None):
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(call())
                except BaseException as error:
                    future.set_exception(error)

    def in_thread(self, call: Callable[[], T]) -> asyncio.Future[T]:
        future: Future[T] = Future()
        self.calls.put((future, call))
        return asyncio.wrap_future(future)

    async def transact(self, work: Callable[[], Awaitable[T]]) -> T:
        """Runs a transaction, and tells an Outage from a failure of the work. After either, it disconnects."""
        async with self.busy:
            if self.stopped.done():
                raise Interrupted
            if self.connection is None:
                await self.open()
            try:
                await self.run(self.tx.begin)
                result = await work()
                await self.run(self.tx.commit)
                return result
            except BaseException as error:
                try:
                    if isinstance(error, Exception) and not isinstance(error, Outage):
                        if await self.run(self.tx.rollback):
                            raise PartialCommit from error
                        if self.tx.connection.closed or TEMPORARY.match(state_of(error)):
                            raise Outage(error) from error
                    raise
                finally:
                    await self.disconnect()

    async def open(self) -> None:
        async def connect() -> Any:
            return await settled(await self.in_thread(self.connect))

        opening = asyncio.create_task(connect())
        try:
            await asyncio.wait({opening, self.stopped}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            interrupted = opening.cancel()
        if interrupted:
            raise Interrupted
        try:
            self.tx = Transaction(opening.result())
            self.connection, self.has_connected = opening.result(), True
        except Exception as error:
            kinds = {kind.__name__ for kind in type(error).__mro__}
            misconfigured = not kinds & {"OperationalError", "OSError"} or WRONG_TARGET.search(str(error))
            if WRONG_PASSWORD.search(str(error)) or (misconfigured and not self.has_connected):
                raise Refused from error
            raise Outage(error) from error

    async def run(self, step: Callable[..., Coroutine[Any, Any, T]], *arguments: object) -> T:
        return await (
            step(*arguments) if self.tx.asynchronous else self.in_thread(lambda: to_its_end(step, *arguments))
        )

    def sever(self) -> None:
        """Fails the running statement, which neither a cancellation nor close does if the database is silent."""
        if self.connection is not None:
            with (
                suppress(Exception),
                socket.fromfd(self.connection.fileno(), socket.AF_INET, socket.SOCK_STREAM) as end,
            ):
                end.shutdown(socket.SHUT_RDWR)

    async def disconnect(self) -> None:
        if self.connection is not None:
            try:
                with suppress(Exception):  # close in the thread, so that a running database call ends first
                    await settled(await asyncio.shield(self.in_thread(self.connection.close)))
            finally:
                self.connection = None
