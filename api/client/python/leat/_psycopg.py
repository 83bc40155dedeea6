"""The adapter for psycopg 2 and 3. An effect gets a cursor."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from typing import Any

from leat._adapter import Adapter, deferred, is_idle, overriding, settled, to_its_end
from leat._transaction import INTACT, enclosing, state_of

CHECK_AND_COMMIT = "select 1 / (txid_current() = {0} or txid_status({0}) = 'committed')::integer; commit"
DIVISION_BY_ZERO = "22012"


def is_async(given: Any) -> bool:
    # The proxies of tracing libraries have both kinds of context manager, whatever they wrap.
    only_async = hasattr(given, "__aenter__") and not hasattr(given, "__enter__")
    return only_async or inspect.iscoroutinefunction(getattr(given, "execute", None))


def unwrapped(given: Any) -> Any:
    """Returns the driver's connection. Pools and ORMs wrap it, but its cursors name the real one."""
    return (given if hasattr(given, "fetchone") else given.cursor()).connection


@cache
def guarded(kind: Any) -> Any:
    """Returns a cursor class that keeps an effect from ending its transaction with a statement.

    The methods of a psycopg 2 connection cannot be replaced, so the next statement checks how they have ended it.
    """

    def execute(self: Any, query: object, *arguments: object, **named: object) -> Any:
        if not hasattr(self, "pgresult") and query is not INTACT and is_idle(self.connection):
            if tx := next((tx for tx in enclosing.get() if tx.adapter._driver() is self.connection), None):
                to_its_end(tx.check)
        return kind.execute(self, deferred(query), *arguments, **named)

    return type(kind.__name__, (kind,), {"execute": execute})


class Psycopg(Adapter):
    """Commits whatever is uncommitted on the connection, too."""

    def __init__(self, given: Any, driver: Any) -> None:
        super().__init__(driver)
        self.given, self.driver = given, driver
        self.autocommit = False
        """whether begin has turned autocommit off"""

    async def query(self, statement: str, values: tuple[Any, ...] = ()) -> list[Any]:
        cursor = self.driver.cursor()
        if hasattr(cursor, "row_factory") and hasattr(cursor, "pgresult"):
            cursor.row_factory = lambda _: tuple
        await settled(cursor.execute(statement, values))
        # The description cannot tell whether there are rows, because a pipeline has not received it yet.
        rows = await settled(cursor.fetchall()) if statement.startswith(("select", "with")) else []
        return [list(row.values()) if isinstance(row, Mapping) else row for row in rows]

    async def begin(self) -> None:
        self._repeatable = is_idle(self.driver)
        # Without autocommit, the driver begins a new transaction if the application ends this one. So what the
        # application does after a rollback can be rolled back too.
        if self.driver.autocommit:
            try:
                await self.set_autocommit(False)
                self.autocommit = True
            except self.driver.ProgrammingError:  # the caller has begun a transaction, or has a busy pipeline
                await self.query("begin")

    async def commit(self) -> None:
        await self.end("commit")

    async def rollback(self) -> None:
        await self.end("rollback")

    def close(self) -> Any:
        return self.given.close()

    @contextmanager
    def lend(self) -> Iterator[Any]:
        """Defers the effect's commit(), unless the driver is psycopg 2."""
        driver, factory, asynchronous = self.driver, self.driver.cursor_factory, self._asynchronous
        driver.cursor_factory = guarded(driver.cursor().__class__)
        try:
            with overriding(
                driver,
                commit=lambda: asyncio.sleep(0) if asynchronous else None,
                rollback=lambda: self.restart() if asynchronous else to_its_end(self.restart),
            ):
                yield self.cursor()
        finally:
            driver.cursor_factory = factory

    def cursor(self) -> Any:
        return self.driver.cursor()

    async def restart(self) -> None:
        """Rolls back, and begins again at once. Otherwise a transaction block of the application would commit."""
        await settled(type(self.driver).rollback(self.driver))
        await self.query("select")

    async def end(self, how: str) -> None:
        # Autocommit is still on in a transaction block of the caller, where psycopg forbids its methods.
        await (self.query(how) if self.driver.autocommit else settled(getattr(self.driver, how)()))
        await self.restore()

    async def restore(self) -> None:
        if self.autocommit:
            self.autocommit = False
            await self.set_autocommit(True)

    async def set_autocommit(self, value: bool) -> None:
        if self._asynchronous:
            await self.driver.set_autocommit(value)
        else:
            self.driver.autocommit = value

    @property
    def _asynchronous(self) -> bool:
        return is_async(self.driver)

    def _driver(self) -> Any:
        return self.driver

    def _discard(self) -> Any:
        return self.driver.close()

    async def _commit_unless_aborted(self, id: int) -> bool | None:
        # psycopg 2 would not notice the commit, a pipeline takes one statement at a time, and work that the caller has
        # begun may be in a transaction block.
        if not hasattr(self.driver, "pgconn") or self.driver.pgconn.pipeline_status or not self._repeatable:
            return None
        try:
            await settled(self.driver.cursor().execute(CHECK_AND_COMMIT.format(id), prepare=False))
        except self.driver.DataError as error:
            # A deferred trigger that divides by zero leaves no failed transaction behind.
            if state_of(error) != DIVISION_BY_ZERO or is_idle(self.driver):
                raise
            return False
        await self.restore()
        return True
