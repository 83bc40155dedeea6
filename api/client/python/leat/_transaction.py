"""A transaction of psycopg 2 or 3 that the client shares with the application's code.

Its steps are coroutines, so that one routine serves both kinds of connection. With a plain one they never suspend.
"""

from __future__ import annotations

import asyncio
import inspect
import re
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from contextlib import suppress
from functools import cache
from typing import Any, TypeVar

from leat._errors import Nack

T = TypeVar("T")

IDLE = 0
"""libpq's status of a connection without a transaction"""
INTACT = """select txid_current()::text
    where txid_current() = %(id)s::bigint or txid_status(%(id)s::bigint) = 'committed'"""
"""also fails if the application has swallowed the error of a statement"""
COMMITTED = "select 1 where txid_status(%(id)s::bigint) = 'committed'"
ENDING = re.compile(r"\s*(commit|end|(?P<rollback>rollback|abort))(\s+(work|transaction))?[\s;]*", re.IGNORECASE)
ROLLED_BACK = "the handler rolled back the transaction that it was given; use a savepoint instead"
PARTIAL = "the handler committed its transaction and then failed, so a part of its changes is stored"

busy: dict[int, Transaction] = {}
"""by the id of its connection: each running transaction"""
calling: dict[int, Transaction] = {}
"""the same for each transaction that the application's code is using"""


class PartialCommit(Nack):
    """A retry cannot repair this failure: it would skip the rest of the effect, or repeat its beginning."""

    def __init__(self) -> None:
        super().__init__(PARTIAL, action="deadLetter", error_class="PartialCommit")


def is_async(tx: Any) -> bool:
    """Raises TypeError for pools, ORM sessions and asyncpg, before a statement can abort their transaction."""
    if not (hasattr(tx, "cursor") or hasattr(tx, "fetchone")) or hasattr(tx, "fetchval"):
        kind = type(tx)
        raise TypeError(f"this needs a connection or cursor of psycopg, not a {kind.__module__}.{kind.__name__}")
    return hasattr(tx, "__aenter__") or inspect.iscoroutinefunction(getattr(tx, "execute", None))


@cache
def guarded(kind: Any) -> Any:
    """Returns a cursor class that defers a COMMIT, and begins a new transaction after a ROLLBACK.

    Neither psycopg 2 nor a pipeline notices such a statement, so they would commit each later one by itself.
    The methods of a psycopg 2 connection cannot be replaced, so the next statement checks how they have ended it.
    """

    def execute(self: Any, query: object, *arguments: object, **named: object) -> Any:
        if isinstance(query, str) and (ending := ENDING.fullmatch(query)):
            query = "rollback and chain" if ending["rollback"] else "select"
        tx = None if hasattr(self, "pgresult") else calling.get(id(self.connection))
        if tx and query is not INTACT and tx.ended():
            to_its_end(tx.check)
        return kind.execute(self, query, *arguments, **named)

    return type(kind.__name__, (kind,), {"execute": execute})


class Transaction:
    """Commits the client's own record and the application's changes together, or fails."""

    def __init__(self, connection: Any) -> None:
        is_async(connection)
        # SQLAlchemy and Django wrap the driver's connection, but its cursors name the real one.
        self.connection = (connection if hasattr(connection, "fetchone") else connection.cursor()).connection
        self.asynchronous = is_async(self.connection)
        self.id = ""
        """PostgreSQL's ID of the transaction, until the commit is sent"""
        self.committed = False
        """whether the application is known to have committed by itself"""
        self.autocommit = False
        """whether begin has turned autocommit off"""

    async def run(self, work: Callable[[], Awaitable[T]]) -> T:
        if busy.setdefault(id(self.connection), self) is not self:
            raise RuntimeError("another transaction is running on this connection: give each handler its own")
        try:
            await self.begin()
            result = await work()
            await self.commit()
            return result
        except BaseException as error:
            if await self.rollback() and isinstance(error, Exception):
                raise PartialCommit from error
            raise
        finally:
            del busy[id(self.connection)]

    async def begin(self) -> None:
        # Without autocommit, the driver begins a new transaction if the application ends this one. So what the
        # application does after a rollback can be rolled back too.
        if self.connection.autocommit:
            try:
                await self.set_autocommit(False)
                self.autocommit = True
            except self.connection.ProgrammingError:  # the caller has begun a transaction, or has a busy pipeline
                await self.rows("begin")
        [[self.id]] = await self.rows("select txid_current()::text")

    async def call(self, effect: Callable[..., object], *arguments: object) -> None:
        """Calls the application's code with a cursor. Its commit() is deferred, unless the driver is psycopg 2."""
        connection, factory = self.connection, self.connection.cursor_factory
        connection.cursor_factory = guarded(connection.cursor().__class__)
        cursor, attributes = connection.cursor(), getattr(connection, "__dict__", {})
        attributes["commit"] = lambda: asyncio.sleep(0) if self.asynchronous else None
        attributes["rollback"] = self.restart if self.asynchronous else lambda: to_its_end(self.restart)
        calling[id(connection)] = self
        try:
            result = effect(cursor, *arguments)
            if inspect.isawaitable(result) != self.asynchronous:
                raise WrongHandler("the handler must be async if the connection is, and only then")
            await settled(result)
        finally:
            calling.pop(id(connection), None)  # an inbox in a projector's handler has removed these already
            attributes.pop("commit", None)
            attributes.pop("rollback", None)
            connection.cursor_factory = factory
            await settled(cursor.close())

    async def restart(self) -> None:
        """Rolls back, and begins again at once. Otherwise a transaction block of the application would commit."""
        await settled(type(self.connection).rollback(self.connection))
        await self.rows("select")

    async def check(self) -> None:
        """Raises unless the transaction is still running, or has committed."""
        if not (rows := await self.rows(INTACT, {"id": self.id})):
            raise RuntimeError(ROLLED_BACK)
        self.committed = rows[0][0] != self.id

    async def commit(self) -> None:
        await self.check()
        self.id = ""
        await self.end("commit")
        self.committed = False
        await self.restore()

    async def rollback(self) -> bool:
        """Rolls back, or else closes the connection. Returns whether the application had committed by itself."""
        clean, committed = False, self.committed
        try:
            with suppress(Exception):
                await self.end("rollback")
                committed = committed or bool(self.id and await self.rows(COMMITTED, {"id": self.id}))
                await self.end("rollback")
                await self.restore()
                clean = True
        finally:
            if not clean:
                await settled(self.connection.close())
        return committed

    async def end(self, how: str) -> None:
        # Autocommit is still on in a transaction block of the caller, where psycopg forbids its methods.
        await (self.rows(how) if self.connection.autocommit else settled(getattr(self.connection, how)()))

    async def restore(self) -> None:
        if self.autocommit:
            self.autocommit = False
            await self.set_autocommit(True)

    async def set_autocommit(self, value: bool) -> None:
        if self.asynchronous:
            await self.connection.set_autocommit(value)
        else:
            self.connection.autocommit = value

    def ended(self) -> bool:
        return bool(self.connection.info.transaction_status == IDLE)

    async def rows(self, statement: str, values: Mapping[str, object] | None = None) -> list[Any]:
        """Runs one statement. The rows are sequences, whatever the connection's row factory is."""
        cursor = self.connection.cursor()
        if hasattr(cursor, "row_factory") and hasattr(cursor, "pgresult"):
            cursor.row_factory = lambda _: tuple
        await settled(cursor.execute(statement, values))
        # The description cannot tell whether there are rows, because a pipeline has not received it yet.
        rows = await settled(cursor.fetchall()) if statement.startswith(("select", "with")) else []
        return [list(row.values()) if isinstance(row, Mapping) else row for row in rows]


class WrongHandler(TypeError):
    """The handler does not fit the connection."""


class Table:
    """A table of the client in the application's database."""

    def __init__(self, name: str) -> None:
        self.name = ".".join('"' + part.replace('"', '""') + '"' for part in name.split("."))

    async def query(self, tx: Transaction, statement: str, **values: object) -> list[Any]:
        """Runs a statement in which {0} is the table, and %(table)s its name."""
        return await tx.rows(statement.format(self.name.replace("%", "%%")), {"table": self.name, **values})

    async def create(self, tx: Transaction, missing: str, lock: str, columns: str) -> None:
        """Creates the table if the query missing has a row. Otherwise the role needs no right to create tables."""
        if await self.query(tx, missing):
            # Workers start together, and "if not exists" alone lets one of them fail.
            await self.query(tx, "select pg_advisory_xact_lock(hashtext(%(lock)s))::text", lock=lock)
            await self.query(tx, f"create table if not exists {{0}} ({columns})")


async def settled(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


def to_its_end(step: Callable[..., Coroutine[Any, Any, T]], *arguments: object) -> T:
    """Runs a step on a plain connection."""
    try:
        step(*arguments).send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise TypeError("a plain connection returned an awaitable")
