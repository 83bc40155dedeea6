"""The connection of a projector to the database of its read model."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import re
import socket
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any, TypeVar

from leat._adapter import settled, to_its_end
from leat._drivers import adapt
from leat._threads import Threads
from leat._transaction import PartialCommit, Transaction, causes, state_of

T = TypeVar("T")

TEMPORARY = re.compile("08|40|53|57P|55P03|25006")
"""the SQLSTATEs for which no message is to blame: a lost connection, a deadlock or serialization failure, a lack of
resources, a shutdown, a lock timeout, and a primary that has become read-only"""
TIME_LIMIT = re.compile("25P0[34]")
"""the SQLSTATEs with which idle_in_transaction_session_timeout and transaction_timeout end a session"""
WRONG_PASSWORD = re.compile("password authentication failed|SASL authentication failed|no password supplied")
"""ends only a runner that has never connected, because passwords are rotated. libpq gives no SQLSTATE here"""
CONNECTION_ERRORS = {"OperationalError", "OSError", "TimeoutError", "PostgresError"}
"""the classes with which drivers and pools fail to connect. Any other error is a mistake in the program"""


class Refused(Exception):
    """Its cause is a failure to connect that waiting cannot fix."""


class Interrupted(Exception):
    """The runner ended while it waited."""


class Outage(Exception):
    """Makes the runner wait and repeat a transaction."""

    def __init__(self, error: Exception, of: str = "the database of the read model") -> None:
        super().__init__(f"waiting for {of}: {error}")


class ConnectionLost(Outage):
    """The connection has broken during the transaction."""


class Database:
    """One connection or session. The steps of a plain one run in a thread."""

    tx: Transaction

    def __init__(self, connect: Callable[[], Any], stopped: asyncio.Future[Any]) -> None:
        self.connect, self.stopped = connect, stopped
        self.busy = asyncio.Lock()
        self.is_open = False
        self.context = contextvars.copy_context()
        """of the caller, from which a scoped session may take its scope"""
        self.has_connected = False
        # Python would wait at its exit for any other thread, which may be connecting to a silent host.
        self.thread = Threads(1, daemon=True)

    def in_thread(self, call: Callable[[], T]) -> asyncio.Future[T]:
        return self.thread.run(lambda: self.context.run(call))

    async def transact(self, work: Callable[[], Awaitable[T]]) -> T:
        """Runs a transaction, and tells an Outage from a failure of the work. After either, it disconnects."""
        async with self.busy:
            if self.stopped.done():
                raise Interrupted
            try:
                await self.begin()
                return await self.complete(work)
            except BaseException:
                await self.disconnect()
                raise

    async def complete(self, work: Callable[[], Awaitable[T]]) -> T:
        try:
            result = await work()
            await self.run(self.tx.commit)
            return result
        except Outage:
            raise
        except Exception as error:
            if await self.run(self.tx.rollback):
                raise PartialCommit from error
            invalidated = any(getattr(cause, "connection_invalidated", False) for cause in causes(error))  # SQLAlchemy
            if self.tx.lost or invalidated or TIME_LIMIT.match(state_of(error)):
                raise ConnectionLost(error) from error
            if TEMPORARY.match(state_of(error)):
                raise Outage(error) from error
            raise

    async def begin(self) -> None:
        """Connects if necessary, and begins a transaction. ORMs log in only then."""
        try:
            if not self.is_open:
                self.tx, self.is_open = await self.unless_stopped(self.open()), True
            beginning = self.run(self.tx.begin_with_id)
            await (beginning if self.tx.asynchronous else self.unless_stopped(beginning))
            self.has_connected = True
        except (Interrupted, asyncio.CancelledError):
            if self.is_open and not self.tx.asynchronous:  # the thread may be connecting to a silent host
                self.is_open = False
                self.in_thread(lambda: to_its_end(self.close))
            raise
        except Exception as error:
            kinds = {kind.__name__ for kind in type(error).__mro__}
            may_pass = kinds & CONNECTION_ERRORS or TEMPORARY.match(state_of(error))
            if not self.has_connected and (not may_pass or WRONG_PASSWORD.search(str(error))):
                raise Refused from error
            raise Outage(error) from error

    async def open(self) -> Transaction:
        def connect() -> Any:  # Django's connection and scoped sessions depend on the thread
            connection = self.connect()
            return connection if inspect.isawaitable(connection) else adapt(connection)

        return Transaction(adapt(await settled(await self.in_thread(connect))))

    async def unless_stopped(self, step: Coroutine[Any, Any, T]) -> T:
        task = asyncio.create_task(step)
        try:
            await asyncio.wait({task, self.stopped}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            interrupted = task.cancel()
        if interrupted:
            raise Interrupted
        return task.result()

    async def run(self, step: Callable[..., Coroutine[Any, Any, T]], *arguments: object) -> T:
        return await (
            step(*arguments) if self.tx.asynchronous else self.in_thread(lambda: to_its_end(step, *arguments))
        )

    def sever(self) -> None:
        """Fails the running statement, which neither a cancellation nor close does if the database is silent."""
        with suppress(Exception):
            driver: Any = self.tx.adapter._driver() if self.is_open else None
            if hasattr(driver, "terminate"):  # asyncpg
                driver.terminate()
            elif driver is not None:
                with socket.fromfd(driver.fileno(), socket.AF_INET, socket.SOCK_STREAM) as end:
                    end.shutdown(socket.SHUT_RDWR)

    async def close(self) -> None:
        with suppress(Exception):
            await settled(self.tx.adapter.close())

    async def disconnect(self) -> None:
        if self.is_open:
            try:
                await asyncio.shield(self.run(self.close))  # in the thread, a running database call ends first
            finally:
                self.is_open = False
