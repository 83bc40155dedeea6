"""The adapters for the sessions and connections of SQLAlchemy 1.4 and 2, which effects get as they are."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any
from weakref import WeakKeyDictionary

from leat._adapter import IN_TRANSACTION, Adapter, deferred, is_idle, overriding
from leat._asyncpg import numbered

NOT_POSTGRESQL = "this needs a session or connection of PostgreSQL, not of {}"
AUTOCOMMIT = """a connection with the isolation level AUTOCOMMIT has no transactions: \
pass one of engine.execution_options(isolation_level="READ COMMITTED")"""
NEVER_COMMITS = "nothing would commit this connection of SQLAlchemy 1.4: pass one from engine.begin()"
ROLLS_BACK = """SQLAlchemy is rolling back a driver's connection that was passed to %s. That call is lost, unless \
you have committed on the driver's connection itself. Pass SQLAlchemy's session or connection instead"""

log = logging.getLogger("leat")
unseen: WeakKeyDictionary[Any, str] = WeakKeyDictionary()
"""by connection of psycopg: the latest call on it, of which SQLAlchemy knows nothing if the connection is its own"""


class SQLAlchemy(Adapter):
    """Sets a savepoint in a begin block of the application. Otherwise it commits whatever is uncommitted, too."""

    def __init__(self, owner: Any) -> None:
        super().__init__(owner)
        self.is_session = hasattr(owner, "flush")
        self.savepoint: Any = None
        self.joined = False
        self.used: Any = None
        """the Connection of the latest statement"""

    def connect(self) -> Any:
        self.used = self.connection.connection() if self.is_session else self.connection
        if self.used.dialect.name != "postgresql":
            raise TypeError(NOT_POSTGRESQL.format(self.used.dialect.name))
        return self.used

    def query(self, statement: str, values: tuple[Any, ...]) -> list[Any]:
        connection = self.connect()
        if not hasattr(connection, "commit") and not connection.in_transaction():
            raise TypeError(NEVER_COMMITS)
        if connection.dialect.paramstyle == "numeric_dollar":
            statement = numbered(statement, values)
        result = connection.exec_driver_sql(statement, [values])
        return list(result) if result.returns_rows else []

    def begin(self) -> None:
        owner = self.connection
        in_block = owner._trans_context_manager is not None or owner.in_nested_transaction()
        self.joined, self._repeatable = in_block or self._tx.nested, not owner.in_transaction()
        if not owner.in_transaction():
            owner.begin()
        if getattr(self.connect().connection, "autocommit", False):
            raise TypeError(AUTOCOMMIT)
        if self.joined:
            self.savepoint = owner.begin_nested()

    def commit(self) -> None:
        # A Stop would make the application's block roll back, although the message counts as handled.
        if self.joined and (self._tx.nested or not self._tx.stop):
            self.savepoint.commit()
        else:
            self.end("commit")
        self.savepoint = None

    def rollback(self) -> None:
        savepoint, self.savepoint = self.savepoint, None
        if not self.joined:
            self.end("rollback")
        elif savepoint is not None and savepoint is self.connection.get_nested_transaction():
            savepoint.rollback()
        elif savepoint is not None:  # the effect has ended the savepoint, or left another one open
            self.end("rollback")

    def end(self, how: str) -> None:
        owner = self.connection
        if (root := owner.get_transaction()) is not None:
            # In SQLAlchemy 1.4, a connection may lack these methods, and those of a session may end only a savepoint.
            getattr(owner if hasattr(owner, how) and not owner.in_nested_transaction() else root, how)()

    def close(self) -> None:
        self.connection.close()

    @contextmanager
    def lend(self) -> Iterator[Any]:
        from sqlalchemy import event

        def guard(_: Any, cursor: Any, statement: str, parameters: Any, *__: Any) -> tuple[str, Any]:
            if is_idle(self._driver()):  # the effect has ended the transaction, and the driver may not know
                cursor.execute("begin")
            return deferred(statement), parameters

        connection = self.used
        event.listen(connection, "before_cursor_execute", guard, retval=True)
        try:
            with overriding(connection, commit=lambda: None), overriding(self.connection, commit=self.flush):
                yield self.connection
        finally:
            event.remove(connection, "before_cursor_execute", guard)

    def flush(self) -> None:
        if self.is_session:
            self.connection.flush()

    def _nested(self) -> Adapter:
        return self

    def _driver(self) -> Any:
        if self.used is None or self.used.closed or self.used.invalidated:
            return None
        return self.used.connection.driver_connection

    def _discard(self) -> None:
        """Leaves the session or connection usable, since it can connect again."""
        self.connection.invalidate()
        self.end("rollback")


class AsyncSQLAlchemy(Adapter):
    """Runs the plain adapter on the session or connection that an asynchronous one wraps."""

    def __init__(self, owner: Any) -> None:
        plain = owner.sync_session if hasattr(owner, "flush") else owner.sync_connection
        if plain is None:
            raise TypeError("this AsyncConnection has not connected: await it, or enter it with async with")
        super().__init__(plain)
        self.owner, self.plain = owner, SQLAlchemy(plain)

    async def run(self, method: Callable[..., Any], *arguments: object) -> Any:
        return await self.owner.run_sync(lambda _: method(*arguments))

    async def query(self, statement: str, values: tuple[Any, ...]) -> Any:
        return await self.run(self.plain.query, statement, values)

    async def begin(self) -> None:
        self.plain._tx = self._tx
        await self.run(self.plain.begin)
        self._repeatable = self.plain._repeatable

    async def commit(self) -> None:
        await self.run(self.plain.commit)

    async def rollback(self) -> None:
        await self.run(self.plain.rollback)

    async def close(self) -> None:
        await self.owner.close()

    @contextmanager
    def lend(self) -> Iterator[Any]:
        with self.plain.lend():
            yield self.owner

    async def flush(self) -> None:
        await self.run(self.plain.flush)

    def _nested(self) -> Adapter:
        return self

    def _driver(self) -> Any:
        return self.plain._driver()

    async def _discard(self) -> None:
        await self.run(self.plain._discard)


def report_if_lost(cursor: Any, call: str) -> None:
    """Logs an error later if a pool of SQLAlchemy gets this cursor's connection back with an open transaction.

    SQLAlchemy's commit does nothing if it has seen no statement. Only its pool can tell that a connection is its own.
    """
    if "sqlalchemy" in sys.modules:
        from sqlalchemy import event, pool

        if not event.contains(pool.Pool, "reset", on_reset):
            event.listen(pool.Pool, "reset", on_reset)
        with suppress(AttributeError, TypeError):  # a wrapper may hide its connection, or allow no weak reference
            unseen[cursor.connection] = call


def on_reset(connection: Any, *_: object) -> None:
    with suppress(Exception):  # the pool may be of any database, and would discard the connection after an error
        driver = getattr(connection, "driver_connection", connection)
        if (call := unseen.pop(driver, None)) and driver.info.transaction_status == IN_TRANSACTION:
            log.error(ROLLS_BACK, call)
