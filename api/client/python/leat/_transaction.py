"""A transaction that the client shares with the application's code.

Its steps are coroutines, so that one routine serves all adapters. With a plain connection they never suspend.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import lru_cache
from typing import Any, TypeVar

from leat._adapter import Adapter, is_idle
from leat._adapter import settled as settled
from leat._adapter import to_its_end as to_its_end
from leat._errors import Nack, Stop, decisive
from leat._long_waits import Watched

T = TypeVar("T")

INTACT = "select txid_current()::text where txid_current() = %s::bigint or txid_status(%s::bigint) = 'committed'"
"""also fails if the application has swallowed the error of a statement"""
COMMITTED = "select 1 where txid_status(%s::bigint) = 'committed'"
PLACEHOLDER = re.compile(r"%\((\w+)\)s")
ROLLED_BACK = "the handler rolled back the transaction that it was given; use a savepoint instead"
PARTIAL = "the handler committed its transaction and then failed, so a part of its changes is stored"

running: dict[int, Transaction] = {}
"""by the id of a connection: the innermost transaction on it"""
enclosing: ContextVar[tuple[Transaction, ...]] = ContextVar("leat.enclosing", default=())
"""the transactions whose effects have called the current code"""


class PartialCommit(Nack):
    """A retry cannot repair this failure: it would skip the rest of the effect, or repeat its beginning."""

    def __init__(self) -> None:
        super().__init__(PARTIAL, action="deadLetter", error_class="PartialCommit")


class WrongHandler(TypeError):
    """The handler does not fit the connection."""


class Transaction:
    """Commits the client's own record and the application's changes together, or fails."""

    def __init__(self, adapter: Adapter) -> None:
        outer = running.get(id(adapter.connection))
        self.nested = outer in enclosing.get()
        """whether it is a part of the transaction of an effect"""
        self.adapter = adapter._nested() if self.nested else adapter
        self.asynchronous = adapter._asynchronous
        self.id = 0
        """PostgreSQL's ID of the transaction, from before the application's code runs until the commit is sent"""
        self.committed = False
        """whether the application is known to have committed by itself"""
        self.stop: BaseException | None = None
        """the Stop that the application has raised. Its message counts as handled, so the transaction has to commit"""
        self.lost = False
        """whether the connection could not roll back"""

    async def run(self, work: Callable[[], Awaitable[T]]) -> T:
        """Runs work, which sets self.id before it calls the application's code."""
        if running.setdefault(key := id(self.adapter.connection), self) is not self and not self.nested:
            raise RuntimeError("another transaction is running on this connection: give each handler its own")
        try:
            with self.innermost():
                return await self.attempt(work)
        finally:
            if not self.nested:
                del running[key]

    async def attempt(self, work: Callable[[], Awaitable[T]]) -> T:
        try:
            await self.begin()
            result = await work()
            with Watched():
                intact = await self.adapter._commit_unless_aborted(self.id) if self.id else None
            if intact is None:
                await self.commit()
            elif not intact:
                raise RuntimeError(ROLLED_BACK)
            return result
        except BaseException as error:
            if await self.rollback() and isinstance(error, Exception):
                raise PartialCommit from error
            raise

    @contextmanager
    def innermost(self) -> Iterator[None]:
        key = id(self.adapter.connection)
        outer, running[key] = running.get(key), self
        try:
            yield
        finally:
            if outer:
                running[key] = outer
            else:
                del running[key]

    async def begin(self) -> None:
        self.adapter._tx = self
        await watched(self.adapter.begin)

    async def begin_with_id(self) -> None:
        await self.begin()
        self.id = int((await self.rows("select txid_current()::text"))[0][0])

    async def call(self, effect: Callable[..., object], *arguments: object) -> None:
        """Calls the application's code with what the adapter lends to it. It keeps a Stop in self.stop."""
        token = enclosing.set((*enclosing.get(), self))
        try:
            with self.innermost(), self.adapter.lend() as handle:
                result = effect(handle, *arguments)
                if inspect.isawaitable(result) != self.asynchronous:
                    raise WrongHandler("the handler must be async if the connection is, and only then")
                await settled(result)
        except BaseException as error:
            if not isinstance(decisive(error), Stop):
                raise
            self.stop = error
        finally:
            enclosing.reset(token)
        await settled(self.adapter.flush())

    async def check(self) -> None:
        """Raises unless the transaction is still running, or has committed."""
        if not (rows := await self.rows(INTACT, self.id, self.id)):
            raise RuntimeError(ROLLED_BACK)
        self.committed = int(rows[0][0]) != self.id

    async def ended(self) -> bool:
        """Returns whether the application has committed, and raises if it has rolled back."""
        if (driver := self.adapter._driver()) is not None and not is_idle(driver):
            return False
        await self.check()
        return self.committed

    async def commit(self) -> None:
        if self.id:
            await self.check()
        self.id = 0
        await watched(self.adapter.commit)
        self.committed = False

    async def rollback(self) -> bool:
        """Rolls back, or else closes the connection. Returns whether the application had committed by itself."""
        self.lost, committed = True, self.committed
        try:
            with suppress(Exception):
                await watched(self.adapter.rollback)
                if self.id and not committed:
                    await self.begin()
                    committed = bool(await self.rows(COMMITTED, self.id))
                    await watched(self.adapter.rollback)
                self.lost = False
        finally:
            if self.lost:
                with suppress(Exception):
                    await settled(self.adapter._discard())
        return committed

    async def rows(self, statement: str, *values: object) -> list[Any]:
        return list(await watched(self.adapter.query, statement, values))


class Table:
    """A table of the client in the application's database."""

    def __init__(self, name: str) -> None:
        self.name = ".".join('"' + part.replace('"', '""') + '"' for part in name.split("."))

    async def query(self, tx: Transaction, statement: str, **values: object) -> list[Any]:
        """Runs a statement in which {0} is the table, %(table)s its name, and %(key)s any other value."""
        text, names = positional(statement, self.name)
        return await tx.rows(text, *(self.name if name == "table" else values[name] for name in names))

    async def create(self, tx: Transaction, missing: str, lock: str, columns: str) -> None:
        """Creates the table if the query missing has a row. Otherwise the role needs no right to create tables."""
        if await self.query(tx, missing):
            # Workers start together, and "if not exists" alone lets one of them fail.
            await self.query(tx, "select pg_advisory_xact_lock(hashtext(%(lock)s))::text", lock=lock)
            await self.query(tx, f"create table if not exists {{0}} ({columns})")


async def watched(step: Callable[..., Any], *arguments: object) -> Any:
    """Calls a method of an adapter that waits for the database."""
    with Watched():
        return await settled(step(*arguments))


@lru_cache(256)
def positional(statement: str, table: str) -> tuple[str, list[str]]:
    """Returns a statement as adapters take it, and the names of its values."""
    return PLACEHOLDER.sub("%s", statement).format(table.replace("%", "%%")), PLACEHOLDER.findall(statement)


def causes(error: BaseException | None) -> Iterator[BaseException]:
    """Yields an error and its causes. ORMs wrap the errors of their drivers."""
    for _ in range(10):  # limit the depth, because exception causes can form a cycle
        if error is not None:
            yield error
            error = error.__cause__


def state_of(error: BaseException) -> str:
    """Returns the SQLSTATE of a driver's error, which may be the cause of this one."""
    states = (getattr(cause, "sqlstate", None) or getattr(cause, "pgcode", None) for cause in causes(error))
    return str(next(filter(None, states), ""))
