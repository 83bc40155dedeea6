"""Effects in a PostgreSQL database that happen exactly once.

The Go and TypeScript clients use the same table. api/internal/apptx/doc.go explains its rows.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any
from uuid import UUID

from leat._errors import Stop, decisive
from leat._message import Message
from leat._reader import log
from leat._transaction import Table, Transaction, to_its_end
from leat._values import Duration, Key, seconds

COLUMNS = """consumer text not null, message text not null, at timestamptz not null default clock_timestamp(),
    primary key (consumer, message)"""
MISSING = """select 1 where to_regclass(
    case when strpos(%(table)s, '"."') = 0 then quote_ident(current_schema()) || '.' else '' end || %(table)s) is null"""
"""a table of this name in a later schema of the search path is another inbox"""
READABLE = "select 1 where has_table_privilege(%(table)s::text, 'select')"
HOME = "select 1 from {0} where consumer = %(notes)s and message in ('adopted', %(log)s)"
ADOPT = """with claim as (insert into {0} (consumer, message, at) values (%(notes)s, 'adopted', '9999-01-01')
        on conflict do nothing returning 1),
    home as (insert into {0} (consumer, message, at) select %(notes)s, %(log)s, '9999-01-01' from claim
        on conflict do nothing)
    select 1"""
ENTER = """with entry as (insert into {0} (consumer, message) values (%(consumer)s, %(entry)s)
        on conflict do nothing returning 1),
    tag as (insert into {0} (consumer, message) select %(notes)s, %(tag)s::text from entry where %(tag)s::text <> ''
        on conflict do nothing)
    select 1 from entry"""
SHARE = """with tag as (insert into {0} (consumer, message) select %(notes)s, %(tag)s
        from {0} where consumer = %(notes)s and message = %(other)s on conflict do nothing returning 1)
    select 1 from tag"""
PRUNE = """with pruned as (delete from {0} entry where consumer in (%(consumer)s, %(notes)s)
        and at < clock_timestamp() - make_interval(secs => %(age)s) and not exists (
            select from {0} tag where tag.consumer = %(notes)s
              and tag.message in ('id:' || entry.message, 'key:' || entry.message)
              and tag.at >= clock_timestamp() - make_interval(secs => %(age)s))
        returning consumer)
    select count(*) from pruned where consumer = %(consumer)s"""
"""keeps a number that a message's id and a business key share until both are old"""


def ids_of(message: Message) -> list[str]:
    """Returns the id that a message shares with the copies of its origin in the same channel, and its own."""
    fields = message.fields or {}
    shared = fields.get("originMessageId") or message.id
    if message.stream or "publishedTo" in fields:
        shared = f"{shared}@{message.stream or fields['channel']}"
    elif "receipt" not in fields:
        shared = message.id  # not a delivery, so its origin may be in any channel
    return list(dict.fromkeys([str(shared), str(message.id)]))


class Statements:
    """The SQL of an inbox."""

    _asynchronous = False

    def __init__(self, consumer: str, table: str = "leat_inbox") -> None:
        """
        :param consumer: each handler of the same messages needs its own name.
        :param table: may have a schema. Consumers may share it.
        """
        if not consumer:
            raise ValueError("the consumer of an inbox needs a name")
        self._consumer, self._table = consumer, Table(table)
        self._readable: bool | None = None

    def _transaction(self, connection: Any) -> Transaction:
        tx = Transaction(connection)
        if tx.asynchronous != self._asynchronous:
            raise TypeError("an asynchronous connection needs an AsyncInbox, and a plain one an Inbox")
        return tx

    async def _query(self, tx: Transaction, statement: str, **values: object) -> list[Any]:
        return await self._table.query(tx, statement, consumer=self._consumer, notes=f"leat:{self._consumer}", **values)

    async def _create(self, connection: Any) -> None:
        tx = self._transaction(connection)
        await tx.run(partial(self._table.create, tx, MISSING, "leat_inbox", COLUMNS))

    async def _prune(self, connection: Any, age: Duration) -> int:
        tx = self._transaction(connection)
        return int((await tx.run(partial(self._query, tx, PRUNE, age=seconds("age", age))))[0][0])

    async def _once(self, connection: Any, message: Message | Key, effect: Callable[[Any], object], key: Any) -> bool:
        if not isinstance(message, Message):
            key = message
        if (key is not None or message is None) and (not isinstance(key, str | UUID) or key == ""):
            raise TypeError(f"an inbox needs a Message, or a key that is a UUID or a non-empty str, not {key!r}")
        tx, stops = self._transaction(connection), list[BaseException]()

        async def work() -> bool:
            first = await self._enter(tx, message if isinstance(message, Message) else None, key)
            try:
                if first:
                    await tx.call(effect)
            except BaseException as error:
                if not isinstance(decisive(error), Stop):
                    raise
                stops.append(error)  # the message counts as handled, so its effect has to commit
            return first

        first = await tx.run(work)
        if stops:
            raise stops[0]
        return first

    async def _enter(self, tx: Transaction, message: Message | None, key: Key | None) -> bool:
        """Records a message or its business key, and returns whether it is new."""
        if not self._readable:
            known, self._readable = self._readable is not None, bool(await self._query(tx, READABLE))
            if not self._readable and not known:
                log.warning(
                    "inbox %s: without SELECT on %s, it cannot tell logs apart", self._consumer, self._table.name
                )
        kind, entries = "key", [str(key)]
        if message and key is None:
            prefix = await self._prefix(tx, message.log)
            kind, entries = "id", [prefix + id for id in ids_of(message)]
        mark = message and message.headers.get("leat-recall")
        if mark and isinstance(mark, str):
            first = await self._add(tx, kind, f"{entries[0]}#{mark}")
            await self._add(tx, kind, entries[0])
            return first
        new = [await self._add(tx, kind, entry) for entry in entries]
        origin = message and (message.fields or {}).get("originMessageId")
        if message and not new[0] and (new[-1] or (key and origin not in (None, message.id))):
            text = "inbox %s: skipped message %d, a copy of a processed one; to process it, republish it with --again"
            log.warning(text, self._consumer, message.id)
        return all(new)

    async def _prefix(self, tx: Transaction, log_id: str) -> str:
        """Returns what precedes the ids of a log. The first log that the consumer meets has no prefix."""
        if not log_id or not self._readable:
            return ""
        query = partial(self._query, tx, log=f"log:{log_id}")
        if not (rows := await query(HOME)):
            await query(ADOPT)
            rows = await query(HOME)
        return "" if len(rows) == 2 else f"{log_id}:"

    async def _add(self, tx: Transaction, kind: str, entry: str) -> bool:
        """Returns whether an entry is new. A tag says whether a number is an id or a business key."""
        tag = f"{kind}:{entry}" if entry.isascii() and entry.isdigit() else ""
        if await self._query(tx, ENTER, entry=entry, tag=tag):
            return True
        other = f"{'key' if kind == 'id' else 'id'}:{entry}"
        return bool(tag and self._readable and await self._query(tx, SHARE, tag=tag, other=other))


class Inbox(Statements):
    """Stores the id of a message in the same transaction as its effects.

    Its methods take a connection of psycopg 2 or 3 that no other thread uses meanwhile, and commit. They close a
    connection that cannot roll back.
    """

    def create(self, connection: Any) -> None:
        """Creates the table if it does not exist."""
        to_its_end(self._create, connection)

    def once(
        self, connection: Any, message: Message | Key, effect: Callable[[Any], object], *, key: Key | None = None
    ) -> bool:
        """Calls effect with a cursor and commits, unless the message was processed before. Returns whether it did.

        An exception rolls back, so the effect runs again at the next attempt. The effect must not end the transaction.

        :param message: or a business key. A message that is republished to the same channel counts as processed,
            unless it was recalled with --again.
        :param key: a business key to record instead of the message's id, so that a recall still repeats the effect.
        """
        return to_its_end(self._once, connection, message, effect, key)

    def prune(self, connection: Any, age: Duration) -> int:
        """Forgets the ids that are older than age, which must exceed any time between two deliveries."""
        return to_its_end(self._prune, connection, age)


class AsyncInbox(Statements):
    """An Inbox for psycopg's AsyncConnection."""

    _asynchronous = True

    async def create(self, connection: Any) -> None:
        """See Inbox.create."""
        await self._create(connection)

    async def once(
        self,
        connection: Any,
        message: Message | Key,
        effect: Callable[[Any], Awaitable[object]],
        *,
        key: Key | None = None,
    ) -> bool:
        """See Inbox.once."""
        return await self._once(connection, message, effect, key)

    async def prune(self, connection: Any, age: Duration) -> int:
        """See Inbox.prune."""
        return await self._prune(connection, age)
