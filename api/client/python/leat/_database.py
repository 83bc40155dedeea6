"""The connection of a projector to the database of its read model."""

from __future__ import annotations

import asyncio
import inspect
import re
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, TypeVar

T = TypeVar("T")

TEMPORARY = re.compile("08|40|53|57P|55P03|25006")
"""the SQLSTATEs for which no message is to blame: a lost connection, a deadlock or serialization failure, a lack of
resources, a shutdown, a lock timeout, and a primary that has become read-only"""
IDLE = 0
"""libpq's status of a connection without a transaction"""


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
    """One connection of psycopg.

    A transaction consists of steps, which are coroutines. With a plain connection they never suspend, and run in a
    thread.
    """

    def __init__(self, connect: Callable[[], Any]) -> None:
        self.connect = connect
        self.thread = ThreadPoolExecutor(1, "leat")
        self.busy = asyncio.Lock()
        self.connection: Any = None
        self.cursor: Any = None
        self.asynchronous = False

    async def transact(self, work: Callable[[], Awaitable[T]]) -> T:
        """Runs a transaction, and tells an Outage from a failure of the work. After either, it disconnects."""
        async with self.busy:
            if self.connection is None:
                await self.open()
            try:
                if self.connection.autocommit:
                    await self.run(self.execute, "begin")
                result = await work()
                await self.run(self.commit)
                return result
            except BaseException as error:
                temporary = self.cursor.connection.closed or TEMPORARY.match(state_of(error))
                await self.disconnect()
                if temporary and isinstance(error, Exception) and not isinstance(error, Outage):
                    raise Outage(error) from error
                raise

    async def open(self) -> None:
        try:
            opened = await asyncio.get_running_loop().run_in_executor(self.thread, self.connect)
            self.asynchronous = inspect.isawaitable(opened)
            connection = await settled(opened)
            self.connection, self.cursor = connection, connection.cursor()
        except Exception as error:
            kinds = {kind.__name__ for kind in type(error).__mro__}
            if self.cursor is None and not kinds & {"OperationalError", "OSError"}:
                raise  # a programming error, not an outage: connect has never succeeded
            raise Outage(error) from error

    async def run(self, step: Callable[..., Coroutine[Any, Any, T]], *arguments: object) -> T:
        if self.asynchronous:
            return await step(*arguments)
        result: T = await asyncio.get_running_loop().run_in_executor(self.thread, to_its_end, step, *arguments)
        return result

    async def disconnect(self) -> None:
        connection, self.connection = self.connection, None
        if connection is not None:
            with suppress(Exception):  # close in the worker thread, so that a running database call ends first
                await settled(await asyncio.shield(asyncio.wrap_future(self.thread.submit(connection.close))))

    def in_transaction(self) -> bool:
        return bool(self.cursor.connection.info.transaction_status != IDLE)

    async def commit(self) -> None:
        connection = self.cursor.connection
        await (self.execute("commit") if connection.autocommit else settled(connection.commit()))

    async def execute(self, statement: str, values: Mapping[str, object] | None = None) -> None:
        await settled(self.cursor.execute(statement, values))

    async def rows(self, statement: str, values: Mapping[str, object]) -> list[Any]:
        await self.execute(statement, values)
        return [
            list(row.values()) if isinstance(row, Mapping) else row for row in await settled(self.cursor.fetchall())
        ]


async def settled(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


def to_its_end(step: Callable[..., Coroutine[Any, Any, Any]], *arguments: object) -> Any:
    try:
        step(*arguments).send(None)
    except StopIteration as end:
        return end.value
    raise TypeError("a plain connection returned an awaitable")
