"""The table in which a read model stores its offsets. The Go and TypeScript clients use the same statements."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from leat._database import Database, Outage
from leat._errors import Error
from leat._transaction import Table

COLUMNS = """stream text not null, point text not null, partition integer not null, stream_offset bigint not null,
    message_id bigint not null, primary key (stream, point, partition)"""
MISSING = "select 1 where to_regclass(%(table)s) is null"
DENIED = "select p from unnest(array['SELECT', 'INSERT', 'UPDATE']) p where not has_any_column_privilege(%(table)s, p)"
KEY = "hashtext(concat_ws('/', to_regclass(%(table)s)::oid, %(stream)s::text, %(point)s::text))"
ANNOUNCE = f"""select set_config('lock_timeout', coalesce(nullif(current_setting('lock_timeout'), '0'), '5s'), true),
    array_agg(pg_advisory_xact_lock_shared({KEY}, p)::text) from unnest(%(rows)s::integer[]) p"""
"""the advisory locks block nobody: they tell EVICT which sessions are runners"""
LOCK = """insert into {} as c
    select %(stream)s::text, %(point)s::text, p, -1, 0 from unnest(%(rows)s::integer[]) p order by p
    on conflict (stream, point, partition) do update set stream_offset = c.stream_offset"""
READ = "select partition, stream_offset, message_id from {} where stream = %(stream)s and point = %(point)s"
SAVE = """update {} c set stream_offset = n.stream_offset, message_id = n.message_id
    from unnest(%(rows)s::integer[], %(offsets)s::bigint[], %(ids)s::bigint[]) n (partition, stream_offset, message_id)
    where c.stream = %(stream)s and c.point = %(point)s and c.partition = n.partition"""
OTHER_LOG = """select lpad(to_hex(message_id), 16, '0') from {0}
    where stream = %(stream)s and point = 'leat:' || %(point)s and message_id <> ('x' || %(log)s)::bit(64)::bigint
      and exists (select from {0} where stream = %(stream)s and point = %(point)s and stream_offset >= 0)"""
ADOPT = """insert into {0} select %(stream)s::text, 'leat:' || %(point)s, -1, -1, id
    from (select ('x' || %(log)s)::bit(64)::bigint) log (id)
    where not exists (select from {0} where stream = %(stream)s and point = 'leat:' || %(point)s and message_id = id)
    on conflict (stream, point, partition) do update set message_id = excluded.message_id"""
MOVED = (
    "The offsets of point {point} in {table} belong to log {stored}, but this broker has log {log}. If the stream has "
    "moved, and the read model has all of its earlier messages, delete these offsets and start again."
)
EVICT = f"""select pg_terminate_backend(a.pid) from pg_stat_activity a
    where a.datname = current_database() and a.wait_event_type = 'Client'
      and a.state_change < clock_timestamp() - make_interval(secs => %(idle)s)
      and a.pid in (
        select l.pid from pg_locks l
        where l.locktype = 'advisory' and l.objsubid = 2 and l.classid = {KEY}::oid
          and l.objid::integer = any (%(rows)s::integer[]))"""

Rows = dict[int, tuple[int, int]]
"""by partition: the offset and the id of the last applied message. The broker defines the negative rows"""


@dataclass
class Held:
    """All rows of a point, of which a transaction has locked some."""

    rows: Rows
    locked: list[int]


class Offsets:
    """The rows of one point. Its methods are steps of a Database."""

    def __init__(self, database: Database, table: str, stream: str, point: str) -> None:
        self.database, self.table = database, Table(table)
        self.names = {"stream": stream, "point": point}

    async def query(self, statement: str, **values: object) -> list[Any]:
        return await self.table.query(self.database.tx, statement, **self.names, **values)

    async def create(self) -> None:
        """Creates the table if it is missing, and checks the privileges on it.

        Only the start fails for a missing privilege. Later it counts as an outage, because a restore grants them last.
        """
        await self.table.create(self.database.tx, MISSING, "leat_offsets", COLUMNS)
        if denied := ", ".join(privilege for [privilege] in await self.query(DENIED)):
            raise PermissionError(f"the database role needs {denied} on the offsets table {self.table.name}")
        await self.query(READ)  # fails if the table has other columns

    async def bind(self, log: str) -> None:
        """Records the log of the offsets, and raises an Error if they belong to another."""
        try:
            if not (other := await self.query(OTHER_LOG, log=log)):
                await self.query(ADOPT, log=log)
        except Exception as error:
            raise Outage(error) from error
        if other:
            detail = MOVED.format(table=self.table.name, stored=other[0][0], log=log, **self.names)
            raise Error("offset_mismatch", detail)

    async def lock(self, rows: list[int]) -> Held:
        """Keeps other runners from some rows until the transaction ends. No message is to blame if that fails."""
        try:
            await self.query(ANNOUNCE, rows=rows)
            if rows:
                await self.query(LOCK, rows=rows)
            return Held({n: (offset, id) for n, offset, id in await self.query(READ)}, rows)
        except Exception as error:
            raise Outage(error) from error

    async def save(self, held: Held) -> None:
        """Writes the locked rows."""
        if held.locked:
            offsets, ids = map(list, zip(*(held.rows[n] for n in held.locked), strict=True))
            await self.query(SAVE, rows=held.locked, offsets=offsets, ids=ids)

    async def evict(self, rows: list[int], idle: float) -> bool:
        """Ends the sessions of frozen runners that hold some of these rows, and returns whether there were any."""
        return bool(await self.query(EVICT, rows=rows, idle=idle))
