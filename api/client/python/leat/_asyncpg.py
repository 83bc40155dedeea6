"""The adapter for a connection of asyncpg. An effect gets that connection, behind a guard."""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext
from typing import Any

from leat._adapter import Adapter, deferred

STATEMENTS = "execute", "executemany", "fetch", "fetchmany", "fetchrow", "fetchval"
"""the methods of a connection that run the statement in their first argument"""


def numbered(statement: str, values: tuple[Any, ...]) -> str:
    """Returns a statement with $1, $2 and so on in place of %s."""
    return statement % tuple(f"${n + 1}" for n in range(len(values)))


class Guard:
    """Stands for a connection, whose methods cannot be replaced, and keeps an effect from ending its transaction."""

    def __init__(self, connection: Any) -> None:
        self._guarded = connection

    def __getattribute__(self, name: str) -> Any:
        connection = object.__getattribute__(self, "_guarded")
        if name not in STATEMENTS:
            return connection if name == "_guarded" else getattr(connection, name)
        method = getattr(connection, name)

        async def run(*arguments: object, **named: object) -> Any:
            if not connection.is_in_transaction():  # otherwise each later statement would commit by itself
                await connection.execute("begin")
            return await method(*map(deferred, arguments[:1]), *arguments[1:], **named)

        return run


class Asyncpg(Adapter):
    """Works in a transaction block, which is a savepoint if the application has one open."""

    def __init__(self, connection: Any) -> None:
        super().__init__(getattr(connection, "_guarded", connection))
        self.block: Any = None

    async def query(self, statement: str, values: tuple[Any, ...]) -> Any:
        return await self.connection.fetch(numbered(statement, values), *values)

    async def begin(self) -> None:
        self._repeatable, block = not self.connection.is_in_transaction(), self.connection.transaction()
        await block.start()
        self.block = block

    async def commit(self) -> None:
        block, self.block = self.block, None
        await block.commit()
        # A Stop would make the application's block roll back, although the message counts as handled.
        if self._tx.stop and not self._tx.nested and self.connection.is_in_transaction():
            await self.connection.execute("commit and chain")

    async def rollback(self) -> None:
        block, self.block = self.block, None
        if block:
            await block.rollback()
        elif self.connection.is_closed():
            raise ConnectionError("the database connection is lost")

    async def close(self) -> None:
        self.connection.terminate()  # close would wait for a database that may be silent

    def lend(self) -> AbstractContextManager[Any]:
        return nullcontext(Guard(self.connection))

    def _nested(self) -> Adapter:
        return self

    def _driver(self) -> Any:
        return self.connection
