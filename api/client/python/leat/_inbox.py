"""Effects in a PostgreSQL database that happen exactly once. The Go and TypeScript clients use the same table."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Any
from uuid import UUID

from leat._message import Message
from leat._values import Duration, Key, seconds

IN_ERROR = 3
"""libpq's status of a transaction in which a statement has failed"""
SWALLOWED = "a statement of the effect failed, so its transaction was rolled back"


def quoted(table: str) -> str:
    """Returns the name of a table, which may have a schema, for a statement."""
    return ".".join('"' + part.replace('"', '""') + '"' for part in table.split("."))


class Statements:
    """The SQL of an inbox."""

    def __init__(self, consumer: str, table: str = "leat_inbox") -> None:
        """
        :param consumer: each handler of the same messages needs its own name.
        :param table: may have a schema. Consumers may share it.
        """
        if not consumer:
            raise ValueError("the consumer of an inbox needs a name")
        table = quoted(table)
        self._consumer = consumer
        self._create = (  # workers start together, and "if not exists" alone lets one of them fail
            f"select pg_advisory_xact_lock(hashtext('leat_inbox')); create table if not exists {table} ("
            "consumer text not null, message text not null, at timestamptz not null default clock_timestamp(), "
            "primary key (consumer, message))"
        )
        table = table.replace("%", "%%")
        self._enter = f"insert into {table} (consumer, message) select %s, unnest(%s::text[]) on conflict do nothing"
        self._prune = f"delete from {table} where consumer = %s and at < clock_timestamp() - make_interval(secs => %s)"

    def _ids(self, message: Message | Key) -> list[str]:
        """Returns the id of a message, and one that it shares with the copies of its origin in the same channel."""
        if isinstance(message, str | UUID):
            return [str(message)]
        fields = message.fields or {}
        shared = fields.get("originMessageId") or message.id
        if message.stream or "publishedTo" in fields:
            shared = f"{shared}@{message.stream or fields['channel']}"
        elif "receipt" not in fields:
            shared = message.id  # not a delivery, so its origin may be in any channel
        return list(dict.fromkeys([str(shared), str(message.id)]))


class Inbox(Statements):
    """Stores the id of a message in the same transaction as its effects.

    Its methods take a connection of psycopg 2 or 3 that no other thread uses meanwhile, and commit.
    """

    def create(self, connection: Any) -> None:
        """Creates the table if it does not exist."""
        with transaction(connection) as cursor:
            cursor.execute(self._create)

    def once(self, connection: Any, message: Message | Key, effect: Callable[[Any], object]) -> bool:
        """Calls effect with a cursor and commits, unless the message was processed before. Returns whether it did.

        An exception rolls back, so the effect runs again at the next attempt.

        :param message: or a business key. A message that is republished to the same channel counts as processed.
        """
        with transaction(connection) as cursor:
            cursor.execute(self._enter, (self._consumer, ids := self._ids(message)))
            first: bool = cursor.rowcount == len(ids)
            if first and isinstance(effect(cursor), Awaitable):
                raise TypeError("an async effect needs an AsyncInbox")
        return first

    def prune(self, connection: Any, age: Duration) -> int:
        """Forgets the ids that are older than age, which must exceed any time between two deliveries."""
        with transaction(connection) as cursor:
            cursor.execute(self._prune, (self._consumer, seconds("age", age)))
            return int(cursor.rowcount)


class AsyncInbox(Statements):
    """An Inbox for psycopg's AsyncConnection."""

    async def create(self, connection: Any) -> None:
        """See Inbox.create."""
        async with async_transaction(connection) as cursor:
            await cursor.execute(self._create)

    async def once(self, connection: Any, message: Message | Key, effect: Callable[[Any], Awaitable[object]]) -> bool:
        """See Inbox.once."""
        async with async_transaction(connection) as cursor:
            await cursor.execute(self._enter, (self._consumer, ids := self._ids(message)))
            first: bool = cursor.rowcount == len(ids)
            if first:
                await effect(cursor)
        return first

    async def prune(self, connection: Any, age: Duration) -> int:
        """See Inbox.prune."""
        async with async_transaction(connection) as cursor:
            await cursor.execute(self._prune, (self._consumer, seconds("age", age)))
            return int(cursor.rowcount)


@contextmanager
def transaction(connection: Any) -> Iterator[Any]:
    with connection.cursor() as cursor:
        manual = connection.autocommit
        try:
            if manual:
                cursor.execute("begin")
            yield cursor
            if connection.info.transaction_status == IN_ERROR:
                raise RuntimeError(SWALLOWED)
        except BaseException:
            with suppress(Exception):  # the connection may be lost
                cursor.execute("rollback") if manual else connection.rollback()
            raise
        cursor.execute("commit") if manual else connection.commit()


@asynccontextmanager
async def async_transaction(connection: Any) -> AsyncIterator[Any]:
    async with connection.transaction(), connection.cursor() as cursor:
        yield cursor
        if connection.info.transaction_status == IN_ERROR:
            raise RuntimeError(SWALLOWED)
    await connection.commit()  # if a transaction was already open, transaction() only made a savepoint
