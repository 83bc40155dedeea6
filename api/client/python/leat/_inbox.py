"""Effects in a PostgreSQL database that happen exactly once.

The Go and TypeScript clients use the same table. api/internal/apptx/doc.go explains its rows.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import cache, partial
from typing import Any
from uuid import UUID

from leat._adapter import to_its_end
from leat._drivers import adapt
from leat._inbox_key import Role, Row, rows_of
from leat._message import Message
from leat._reader import log
from leat._transaction import Table, Transaction, state_of
from leat._values import Duration, Key, seconds

COLUMNS = """consumer text not null, message text not null, at timestamptz not null default clock_timestamp(),
    primary key (consumer, message)"""
MISSING = """select 1 where to_regclass(
    case when strpos(%(table)s, '"."') = 0 then quote_ident(current_schema()) || '.' else '' end || %(table)s) is null"""
"""a table of this name in a later schema of the search path is another inbox"""
IS_SERIALIZABLE = "current_setting('transaction_isolation') = 'serializable'"
FIND_PREFIX = """case when not SERIALIZABLE then (
    select case count(*) when 2 then '' when 1 then %(log)s::text || ':' end from {0}
    where consumer = %(notes)s::text and message in ('adopted', 'log:' || %(log)s::text)) end"""
ENTER = """with place as (select PREFIX as prefix, %(consumer)s::text as consumer, %(notes)s::text as notes),
    claim as (insert into {0} (consumer, message, at) select notes, 'adopted', '9999-01-01' from place
        where prefix is null on conflict do nothing returning 1),
    home as (insert into {0} (consumer, message, at) select notes, 'log:' || %(log)s::text, '9999-01-01'
        from place, claim on conflict do nothing), INSERTS
    select prefix, SERIALIZABLE as serializable, txid_current()::text as id, RESULTS from place"""
OF_ANOTHER = """case when SERIALIZABLE then false else exists (select from {0} note
    where note.consumer = notes and note.message in ('origin:' || TEXT, 'copy:' || TEXT)) end"""
HAS_NOTE = "select 1 from {0} where consumer = %(notes)s and message = %(note)s"
ADD_NOTE = """with note as (insert into {0} (consumer, message) values (%(notes)s, %(note)s)
    on conflict do nothing returning 1) select 1 from note"""
PRUNE = """with pruned as (delete from {0} entry where consumer in (%(consumer)s, %(notes)s)
        and at < statement_timestamp() - make_interval(secs => %(age)s) and not exists (
            select from {0} note where note.consumer = %(notes)s and note.message in (
                'id:' || entry.message, 'key:' || entry.message, 'origin:' || entry.message, 'copy:' || entry.message)
              and note.at >= statement_timestamp() - make_interval(secs => %(age)s))
        returning consumer)
    select count(*) from pruned where consumer = %(consumer)s"""
"""keeps a row until its notes are old too. Both have one cutoff, because a row means more without its note"""
SERIALIZATION_FAILURE = "40001"
UNDEFINED_TABLE = "42P01"


@cache
def insertion(shapes: tuple[tuple[Role, str], ...], look_up: bool) -> str:
    """Returns the statement that inserts rows of these roles and tags, with their notes, and tells which are new.

    With look_up, it finds the prefix of their log. If that remains unknown, it only tries to make that log the first.
    """
    inserts, results = [], []

    def insert(name: str, values: str, condition: str) -> str:
        inserts.append(f"""{name} as (insert into {{0}} (consumer, message) select {values} from place
            where prefix is not null and ({condition}) on conflict do nothing returning 1)""")
        return f"exists (select from {name})"

    for n, (role, tag) in enumerate(shapes):
        text = f"prefix || %(row{n})s::text"
        is_new = added = insert(f"row{n}", f"consumer, {text}", "true")
        if tag:
            insert(f"tag{n}", f"notes, '{tag}:' || {text}", f"prefix = '' and {added}")
        if look_up and role in ("origin", "shared"):
            is_new += " or " + OF_ANOTHER.replace("TEXT", text)
        if role == "origin":
            is_new = f"{added} or " + insert(f"note{n}", f"notes, 'origin:' || {text}", is_new)
        elif role == "shared":
            insert(f"note{n}", f"notes, 'copy:' || {text}", added)
        results.append(f"{is_new} as new{n}")
    statement = ENTER.replace("PREFIX", FIND_PREFIX if look_up else "%(prefix)s::text")
    statement = statement.replace("INSERTS", ",\n".join(inserts)).replace("RESULTS", ", ".join(results))
    return statement.replace("SERIALIZABLE", IS_SERIALIZABLE)


def is_number(text: str) -> bool:
    return text.isascii() and text.isdigit()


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

    def _transaction(self, connection: Any) -> Transaction:
        tx = Transaction(adapt(connection))
        if tx.asynchronous != self._asynchronous:
            raise TypeError("an asynchronous connection needs an AsyncInbox, and a plain one an Inbox")
        return tx

    async def _query(self, tx: Transaction, statement: str, **values: object) -> list[Any]:
        return await self._table.query(tx, statement, consumer=self._consumer, notes=f"leat:{self._consumer}", **values)

    async def _create(self, connection: Any) -> None:
        tx = self._transaction(connection)
        await tx.run(partial(self._create_in, tx))

    async def _create_in(self, tx: Transaction) -> None:
        await self._table.create(tx, MISSING, "leat_inbox", COLUMNS)

    async def _prune(self, connection: Any, age: Duration) -> int:
        tx = self._transaction(connection)
        return int((await tx.run(partial(self._query, tx, PRUNE, age=seconds("age", age))))[0][0])

    async def _once(self, connection: Any, message: Any, effect: Callable[[Any], object], key: Any) -> bool:
        if not hasattr(message, "fields") or isinstance(message, UUID):
            message, key = None, message
        if (key is not None or message is None) and (not isinstance(key, str | UUID) or key == ""):
            raise TypeError(f"an inbox needs a Message, or a key that is a UUID or a non-empty str, not {key!r}")
        tx, called, retries = self._transaction(connection), False, 2

        async def work() -> bool:
            nonlocal called
            called, id = await self._enter(tx, message, key)
            if called:
                tx.id = id
                await tx.call(effect)
            return called

        while True:
            try:
                first = await tx.run(work)
                break
            except Exception as error:
                if not called and state_of(error) == UNDEFINED_TABLE:
                    error.add_note(f"the inbox has no table {self._table.name}: call its method create first")
                # Another transaction has just committed the same row, as handlers do that meet the first log together.
                if called or state_of(error) != SERIALIZATION_FAILURE or not (retries and tx.adapter._repeatable):
                    raise
                retries -= 1
        if tx.stop:
            raise tx.stop
        return first

    async def _enter(self, tx: Transaction, message: Message | None, key: Key | None) -> tuple[bool, int]:
        """Records a message or its business key. Returns whether it is new, and the ID of the transaction."""
        kind = "id" if key is None else "key"
        log_id = getattr(message, "log", "") if key is None else ""
        rows = rows_of(message, None if key is None else str(key))
        shapes = tuple((row.role, kind if is_number(row.text) else "") for row in rows)
        values = {"log": log_id} | {f"row{n}": row.text for n, row in enumerate(rows)}
        [[prefix, serializable, id, *added]] = await self._query(tx, insertion(shapes, bool(log_id)), prefix="", **values)
        has = partial(self._has, tx, may_read=not serializable)
        if prefix is None:
            prefix = "" if await has(f"log:{log_id}") else f"{log_id}:"
            [[_, _, _, *added]] = await self._query(tx, insertion(shapes, False), prefix=prefix, **values)
        for row, is_new in zip(rows, added, strict=True):
            if not (is_new or await self._belongs_to_another(tx, has, prefix, kind, row)) and row.decides:
                break
        else:
            return True, int(id)
        is_copy = message and (message.fields or {}).get("originMessageId") not in (None, message.id)
        if message and is_copy and rows[0].decides and (len(rows) == 1 or added[1]):
            text = "inbox %s: skipped message %d, a copy of a processed one; to process it, republish it with --again"
            log.warning(text, self._consumer, message.id)
        return False, int(id)

    async def _belongs_to_another(
        self, tx: Transaction, has: Callable[[str], Awaitable[bool]], prefix: str, kind: str, row: Row
    ) -> bool:
        """Returns whether a row that exists stands only for other messages, or for the other kind of number."""

        async def add(note: str) -> bool:
            return bool(await self._query(tx, ADD_NOTE, note=f"{note}:{prefix}{row.text}"))

        if row.decides and row.role == "shared":
            if await has(f"copy:{prefix}{row.text}") or await has(f"origin:{prefix}{row.text}"):
                return True
        elif row.decides and row.role != "exclusive" and await has(f"copy:{prefix}{row.text}"):
            return await add("origin")
        if prefix or not is_number(row.text):
            return False
        is_new = await has(f"{'key' if kind == 'id' else 'id'}:{row.text}") and await add(kind)
        if is_new and row.role != "exclusive":
            await add("copy" if row.role == "shared" else "origin")
        return is_new

    async def _has(self, tx: Transaction, note: str, may_read: bool) -> bool:
        if may_read:
            return bool(await self._query(tx, HAS_NOTE, note=note))
        # A read would take a predicate lock on a page into which all handlers insert. An insert takes none.
        await tx.rows("savepoint leat_probe")
        missing = await self._query(tx, ADD_NOTE, note=note)
        await tx.rows("rollback to savepoint leat_probe")
        await tx.rows("release savepoint leat_probe")
        return not missing


class Inbox(Statements):
    """Stores the id of a message in the same transaction as its effects.

    Its methods take a connection of psycopg 2 or 3, Django's connection, a session or connection of SQLAlchemy, or an
    Adapter. No other thread may use it meanwhile. They commit, unless an effect or a transaction block of the ORM
    encloses the call: then they commit with that. They close a connection that cannot roll back.
    """

    def create(self, connection: Any) -> None:
        """Creates the table if it does not exist."""
        to_its_end(self._create, connection)

    def once(
        self, connection: Any, message: Message | Key, effect: Callable[[Any], object], *, key: Key | None = None
    ) -> bool:
        """Calls effect and commits, unless the message was processed before. Returns whether it did.

        An exception rolls back, so the effect runs again at the next attempt. The effect must not end the transaction.

        :param message: or a business key. Each channel's copy of a message is processed once, and so is each failure in
            an error queue. A message that comes back to its queue counts as processed. So does a republished one,
            unless it was recalled with --again.
        :param effect: gets the session or connection, or a cursor if that is of psycopg. With Django it can use both.
        :param key: a business key to record instead of the message's id, so that a recall still repeats the effect.
        """
        return to_its_end(self._once, connection, message, effect, key)

    def prune(self, connection: Any, age: Duration) -> int:
        """Forgets the ids older than age, which must exceed that of any message still queued or dead-lettered."""
        return to_its_end(self._prune, connection, age)


class AsyncInbox(Statements):
    """An Inbox for the asynchronous connections of psycopg, asyncpg and SQLAlchemy, and for an AsyncSession."""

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
