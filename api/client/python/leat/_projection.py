"""Keeps a read model in a PostgreSQL database up to date. The Go and TypeScript clients use the same table."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Coroutine, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, cast

from leat._errors import Error, Stop
from leat._inbox import quoted
from leat._message import Message, pauses
from leat._reader import Work, log
from leat._subscription import Subscription
from leat._versions import EventStore

CREATE = """select pg_advisory_xact_lock(hashtext('leat_offsets')); create table if not exists {} (
    stream text not null, point text not null, partition integer not null, stream_offset bigint not null,
    message_id bigint not null, primary key (stream, point, partition))"""
"""runners start together, and "if not exists" alone lets one of them fail"""
LOCK = """insert into {} as c select distinct %s::text, %s::text, p, -1, 0 from unnest(%s::integer[]) p order by p
    on conflict (stream, point, partition) do update set stream_offset = c.stream_offset
    returning partition, stream_offset, message_id"""
SAVE = """update {} c set stream_offset = n.stream_offset, message_id = n.message_id
    from unnest(%s::integer[], %s::bigint[], %s::bigint[]) n (partition, stream_offset, message_id)
    where c.stream = %s and c.point = %s and c.partition = n.partition"""

Offsets = dict[int, tuple[int, int]]
"""by partition: the offset and the id of the last message that was applied"""


class Fatal(Exception):
    """Its argument ends the runner, and is no failure of a message."""


class Database:
    """One connection of psycopg, with a transaction for each step.

    The steps are coroutines. With a plain connection they never suspend, and run in a thread.
    """

    def __init__(self, connect: Callable[[], Any]) -> None:
        self.connect = connect
        self.thread = ThreadPoolExecutor(1, "leat")
        self.connection: Any = None
        self.cursor: Any = None
        self.asynchronous = False

    async def run(self, step: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
        """Runs a step. After an error it disconnects, which also rolls back."""
        loop = asyncio.get_running_loop()
        try:
            if self.connection is None:
                opened = await loop.run_in_executor(self.thread, self.connect)
                self.asynchronous = inspect.isawaitable(opened)
                self.connection = await settled(opened)
                self.cursor = self.connection.cursor()
            return await (step() if self.asynchronous else loop.run_in_executor(self.thread, to_its_end, step))
        except BaseException:
            await self.disconnect()
            raise

    async def disconnect(self) -> None:
        connection, self.connection = self.connection, None
        if connection is not None:
            with suppress(Exception):  # in the thread, so that a running step ends first
                await settled(await asyncio.shield(asyncio.wrap_future(self.thread.submit(connection.close))))

    async def begin(self) -> None:
        if self.connection.autocommit:
            await self.execute("begin")

    async def commit(self) -> None:
        connection = self.cursor.connection
        await (self.execute("commit") if connection.autocommit else settled(connection.commit()))

    async def execute(self, statement: str, *values: object) -> None:
        await settled(self.cursor.execute(statement, values or None))

    async def rows(self, statement: str, *values: object) -> list[Any]:
        await self.execute(statement, *values)
        return [
            list(row.values()) if isinstance(row, Mapping) else row for row in await settled(self.cursor.fetchall())
        ]


async def settled(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


def to_its_end(step: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
    try:
        step().send(None)
    except StopIteration as end:
        return end.value
    raise TypeError("a plain connection returned an awaitable")


class Projection:
    """Applies each batch of a subscription in one transaction, together with its last offset."""

    def __init__(
        self,
        client: EventStore,
        parameters: Mapping[str, Any],
        handle: Callable[[Any, Message], object],
        connect: Callable[[], Any],
        table: str,
        max_batch: int,
    ) -> None:
        Work(cast(Any, handle), 1)  # checks the handler
        if not callable(connect):
            raise TypeError("connect must be a function that returns a new connection")
        if not parameters["point"]:
            raise ValueError("a projection needs a point")
        self.subscription = Subscription(client, Work(self.handle_batch, 1, max_batch), parameters, True, True)
        self.database = Database(connect)
        self.handle = handle
        self.names = parameters["name"], parameters["point"]
        self.table = quoted(table)
        self.lock_sql, self.save_sql = (sql.format(self.table.replace("%", "%%")) for sql in (LOCK, SAVE))

    async def run(self) -> None:
        try:
            await self.database.run(self.create)
            await self.subscription.run()
        finally:
            await self.database.disconnect()
            self.database.thread.shutdown(wait=False)

    async def create(self) -> None:
        """It needs no right to create tables if the table exists."""
        await self.database.begin()
        [[missing]] = await self.database.rows("select to_regclass(%s) is null", self.table)
        if missing:
            await self.database.execute(CREATE.format(self.table))
        await self.database.commit()

    async def handle_batch(self, batch: list[Message]) -> None:
        if not (batch := [message for message in batch if message.raw or "leat-erased" not in message.headers]):
            return
        last = await self.begin(batch)
        try:
            stop = await self.database.run(lambda: self.apply(batch, last))
        except Fatal as fatal:
            self.subscription.fail(fatal.args[0])  # a subscription that is ending reports no failures
            raise
        if stop:
            raise Stop

    async def begin(self, batch: list[Message]) -> Offsets:
        """Starts a transaction that holds the offsets of a batch. No message is to blame if that fails."""

        async def lock() -> list[Any]:
            await self.database.begin()
            return await self.database.rows(self.lock_sql, *self.names, [partition_of(message) for message in batch])

        backoff = pauses()
        while True:
            try:
                return {partition: (offset, id) for partition, offset, id in await self.database.run(lock)}
            except Exception as error:
                log.warning("point %s: waiting for the database of the read model: %s", self.names[1], error)
            if (await asyncio.wait({self.subscription.stopped}, timeout=next(backoff)))[0]:
                self.subscription.cancel(self.subscription.running)
                await asyncio.sleep(0)  # raises the cancellation

    async def apply(self, batch: list[Message], last: Offsets) -> bool:
        """Applies a batch and commits. Returns whether the handler has raised Stop."""
        stop, passed = False, 0
        for message in batch:
            offset, id = last[partition_of(message)]
            if message.offset <= offset:
                if message.id > id:  # ids rise with the offsets
                    detail = "the stream has other messages than those that were applied: rebuild the read model"
                    raise Fatal(Error("offset_mismatch", detail))
                passed += 1
                continue
            try:
                result = self.handle(self.database.cursor, message)
                if inspect.isawaitable(result) != self.database.asynchronous:
                    raise Fatal(TypeError("the handler must be async if the connection is, and only then"))
                await settled(result)
            except Stop:
                stop = True  # the whole batch counts as handled, so the rest follows first
            last[partition_of(message)] = message.offset, message.id
        offsets, ids = map(list, zip(*last.values(), strict=True))
        await self.database.execute(self.save_sql, list(last), offsets, ids, *self.names)
        await self.database.commit()
        if passed:
            text = "point %s: passed %d messages that were applied before; to rebuild, delete its offsets in %s"
            log.warning(text, self.names[1], passed, self.table)
        return stop


def partition_of(message: Message) -> int:
    return int(message.fields.get("lease", "0").partition(":")[0])
