"""What the client needs from a database driver or an ORM. _drivers.py chooses the adapter for an object."""

from __future__ import annotations

import inspect
import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import TYPE_CHECKING, Any, TypeVar

if TYPE_CHECKING:
    from leat._transaction import Transaction

T = TypeVar("T")

IDLE, IN_TRANSACTION = 0, 2
"""libpq's status of a connection without a transaction, and with one that has not failed"""
ENDING = re.compile(r"\s*(commit|end|(?P<rollback>rollback|abort))(\s+(work|transaction))?[\s;]*", re.IGNORECASE)


class Adapter(ABC):
    """Lets the client work in the transactions of another database library. Pass an instance instead of a connection.

    Use only the library's own API, so that it knows of each statement and commit. For an asynchronous library, define
    all methods but lend with async def. publish_tx and cancel_tx call only query.
    """

    _tx: Transaction
    """the transaction that is using this adapter"""
    _repeatable = False
    """whether a rollback is known to lose nothing that was done before begin"""

    def __init__(self, connection: Any) -> None:
        """:param connection: the library's connection or session. It is kept as self.connection."""
        self.connection = connection

    @abstractmethod
    def query(self, statement: str, values: tuple[Any, ...]) -> Any:
        """Runs one statement, and returns a list of its rows as sequences. The list is empty if it has no result.

        :param statement: has %s for each value, and %% for a percent sign.
        :param values: strings, numbers, lists of integers, or None.
        """

    @abstractmethod
    def begin(self) -> Any:
        """Begins a transaction. If the application has one open and will commit it, this sets a savepoint instead."""

    @abstractmethod
    def commit(self) -> Any:
        """Commits what begin has begun."""

    @abstractmethod
    def rollback(self) -> Any:
        """Rolls back what begin has begun, also after begin or commit has failed. Raises if the connection is lost."""

    @abstractmethod
    def close(self) -> Any:
        """Closes the connection, because rollback has failed or a projector is done with it."""

    def lend(self) -> AbstractContextManager[Any]:
        """Returns a context manager around each effect. The effect gets its value, by default the connection."""
        return nullcontext(self.connection)

    def flush(self) -> Any:
        """Writes the changes that the library holds in memory, after each effect. By default it does nothing."""
        return None

    # Refinements for the adapters of this package.

    @property
    def _asynchronous(self) -> bool:
        return inspect.iscoroutinefunction(self.query)

    def _nested(self) -> Adapter:
        """Returns the adapter for a transaction inside an effect on the same connection."""
        return Savepoint(self)

    def _driver(self) -> Any:
        """Returns the connection of psycopg or asyncpg on which the transaction runs, if that is known."""
        return None

    def _discard(self) -> Any:
        """Gets rid of a connection that cannot roll back."""
        return self.close()

    async def _commit_unless_aborted(self, id: int) -> bool | None:
        """Checks a transaction and commits in one round trip. Returns whether it was intact, or None if it cannot."""
        return None


class Savepoint(Adapter):
    """A part of the transaction of another adapter."""

    def __init__(self, whole: Adapter) -> None:
        super().__init__(whole.connection)
        self.whole = whole

    async def query(self, statement: str, values: tuple[Any, ...] = ()) -> Any:
        return await settled(self.whole.query(statement, values))

    async def begin(self) -> None:
        await self.flush()
        await self.query("savepoint leat")

    async def commit(self) -> None:
        if not self._tx.committed:  # the application's own commit has removed the savepoint
            await self.query("release savepoint leat")

    async def rollback(self) -> None:
        await self.query("rollback to savepoint leat")
        await self.query("release savepoint leat")

    def close(self) -> None:
        """Leaves that to the enclosing transaction, which fails too."""

    def lend(self) -> AbstractContextManager[Any]:
        return self.whole.lend()

    async def flush(self) -> None:
        await settled(self.whole.flush())

    @property
    def _asynchronous(self) -> bool:
        return self.whole._asynchronous


def deferred(statement: Any) -> Any:
    """Turns an effect's COMMIT into nothing, and makes its ROLLBACK begin a new transaction.

    Most drivers do not notice such a statement, so they would commit each later one by itself.
    """
    if isinstance(statement, str) and (ending := ENDING.fullmatch(statement)):
        return "rollback and chain" if ending["rollback"] else "select"
    return statement


def is_idle(driver: Any) -> bool:
    """Returns whether a connection of psycopg or asyncpg is outside any transaction."""
    if hasattr(driver, "is_in_transaction"):
        return not driver.is_in_transaction()
    return hasattr(driver, "info") and driver.info.transaction_status == IDLE


@contextmanager
def overriding(instance: object, **methods: Callable[..., object]) -> Iterator[None]:
    """Replaces methods of one object for a while. It cannot do that for a connection of psycopg 2."""
    attributes = getattr(instance, "__dict__", {})
    before = {name: attributes[name] for name in methods if name in attributes}
    attributes.update(methods)
    try:
        yield
    finally:
        for name in methods:
            attributes.pop(name, None)
        attributes.update(before)


async def settled(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


def to_its_end(step: Callable[..., Coroutine[Any, Any, T]], *arguments: object) -> T:
    """Runs a coroutine that never suspends, as the steps on a plain connection do not."""
    try:
        step(*arguments).send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise TypeError("a plain connection returned an awaitable")
