"""Rebuilds the rows of single keys in a read model. docs/reference/read-models.md has the protocol."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Literal, TypedDict, Unpack

from leat._database import Database, Outage, Refused
from leat._decoders import Decoder, with_decoder
from leat._errors import Error
from leat._history import key_of
from leat._inbox import AsyncInbox, Inbox
from leat._key_reader import Buffered, KeyReader
from leat._message import Message, pauses
from leat._offsets import Offsets
from leat._reader import log
from leat._transaction import state_of
from leat._transport import Transport
from leat._values import Key
from leat.types import PointKeysPage, StoredOffset

LOCK_NOT_AVAILABLE = "55P03"
CONFLICTS = {"40001", "40P01", LOCK_NOT_AVAILABLE}
"""the SQLSTATEs of a serialization failure, a deadlock and a lock timeout"""


@dataclass
class RebuildResult:
    """What has become of the keys of a rebuild."""

    rebuilt: int = 0
    """the number of keys that were rebuilt. A key without messages counts too"""
    refused: dict[str, Literal["parked", "trimmed"]] = field(default_factory=dict)
    """the other keys: the parking queue has a message of the key, or retention may have removed one"""


class RebuildOptions(TypedDict, total=False):
    """See AsyncClient.project."""

    table: str
    partitions: int | None
    max_batch: int
    decode: Decoder | None
    hold_keys_in: str | None
    inbox: Inbox | AsyncInbox | None


class KeyRebuilds(Transport):
    """The rebuild of single keys."""

    async def rebuild_keys(
        self,
        stream: str,
        point: str,
        handle: Callable[[Any, Message], object],
        *,
        keys: Iterable[Key],
        delete_rows: Callable[[Any, str], object],
        connect: Callable[[], Any],
        **options: Unpack[RebuildOptions],
    ) -> RebuildResult:
        """Rebuilds the rows of some routing keys in the read model of a projector, which may be running.

        It takes the arguments of that projector. For each key, one transaction calls delete_rows, and applies the key's
        messages up to where the projector is. Erased messages are left out, so an erased key ends without rows.

        It refuses a key that has a message in the point's parking queue, or whose messages retention may have removed.

        It waits for locks, and repeats a transaction after a deadlock or a serialization failure. It ends at any other
        error, and can then be called again. That is the Error offset_mismatch if the projector has never run, or its
        offsets belong to another stream.

        :param delete_rows: gets what handle gets, and a key. It deletes all that handle has written for that key.
        """
        return await Rebuilder(self, stream, point, handle, keys, delete_rows, connect, options, batches=False).run()

    async def rebuild_keys_batches(
        self,
        stream: str,
        point: str,
        handle: Callable[[Any, list[Message]], object],
        *,
        keys: Iterable[Key],
        delete_rows: Callable[[Any, str], object],
        connect: Callable[[], Any],
        **options: Unpack[RebuildOptions],
    ) -> RebuildResult:
        """Does the same as rebuild_keys with the handler of project_batches. A batch has messages of one key."""
        return await Rebuilder(self, stream, point, handle, keys, delete_rows, connect, options, batches=True).run()


class KeyRefused(Exception):
    """Rolls back the transaction of a key that the broker has refused. Its argument is the reason."""


class OtherPartition(Exception):
    """Rolls back a transaction that has locked the wrong row, as during a split. Its argument is the right one."""


class Rebuilder:
    """Serves one call of rebuild_keys."""

    def __init__(
        self,
        client: Transport,
        stream: str,
        point: str,
        handle: Callable[[Any, Any], object],
        keys: Iterable[Key],
        delete_rows: Callable[[Any, str], object],
        connect: Callable[[], Any],
        options: RebuildOptions,
        batches: bool,
    ) -> None:
        if unknown := options.keys() - RebuildOptions.__annotations__.keys():
            raise TypeError(f"a projector has no option {min(unknown)}")
        if not all(map(callable, (handle, delete_rows, connect))):
            raise TypeError("handle, delete_rows and connect must be functions")
        if isinstance(keys, str | bytes):
            raise TypeError("keys must be a list of keys, not one key")
        if options.get("max_batch", 100) < 1:
            raise ValueError("max_batch must be at least 1")
        self.client, self.delete_rows, self.takes_batches = client, delete_rows, batches
        self.handle = handle if (decode := options.get("decode")) is None else with_decoder(handle, decode)
        self.max_batch = options.get("max_batch", 100) if batches else 1
        self.reader = KeyReader(client, stream, point, list(dict.fromkeys(map(key_of, keys))))
        self.database = Database(connect, asyncio.get_running_loop().create_future())
        self.offsets = Offsets(self.database, options.get("table", "leat_offsets"), stream, point)
        self.checked_log = ""
        """the offsets are known to belong to this log"""

    async def run(self) -> RebuildResult:
        try:
            await self.reader.open()
            await self.database.transact(partial(self.database.run, self.offsets.create))
            return await self.rebuild_each()
        except (Outage, Refused) as error:  # only a projector waits for its database
            raise (error.__cause__ or error) from None
        finally:
            await self.database.disconnect()
            self.database.thread.close()

    async def rebuild_each(self) -> RebuildResult:
        result = RebuildResult()
        while self.reader.keys:
            key = self.reader.keys[0]
            try:
                await self.rebuild(key)
                result.rebuilt += 1
            except KeyRefused as refusal:
                result.refused[key] = refusal.args[0]
            except Exception as error:
                error.add_note(f"while rebuilding key {key!r}")
                raise
            self.reader.next_key()
        return result

    async def rebuild(self, key: str) -> None:
        """Rebuilds a key, and does so again if the repair of a parked message may have overlapped its transaction."""
        while True:
            page = await self.reader.catch_up()
            if "refusal" in page:
                raise KeyRefused(page["refusal"])
            await self.transact(key, page["partition"])
            if "parkedFrom" not in page or not (await self.reader.request(parkedFrom=page["parkedFrom"])).get("repeat"):
                return

    async def transact(self, key: str, partition: int) -> None:
        """Repeats the transaction of a key until it has had the right lock, and no conflict."""
        for pause in pauses(0.01, 1):
            try:
                return await self.database.transact(partial(self.replace_rows, key, partition))
            except OtherPartition as other:
                partition = other.args[0]
            except Outage as outage:
                if state_of(outage) not in CONFLICTS:
                    raise
                if state_of(outage) == LOCK_NOT_AVAILABLE:
                    log.warning("point %s: waiting for a lock to rebuild a key", self.reader.point)
                await asyncio.sleep(pause)

    async def replace_rows(self, key: str, partition: int) -> None:
        """The transaction of a key."""
        run = self.database.run
        page = checked(await self.reader.read_last(await self.lock(partition)), partition)
        if (log_id := self.client._log) != self.checked_log:
            await run(self.offsets.bind, log_id)
            self.checked_log = log_id
        await run(self.database.tx.call, self.delete_rows, key)
        below = page["below"]
        await run(self.apply, self.reader.histories[key], below)
        while page.get("more"):  # the history does not fit in memory
            # Locking again for each page shows the projector that this session is not frozen.
            offsets = await self.lock(partition)
            page = checked(await self.reader.request(cursor=page["cursor"], offsets=offsets), partition)
            await run(self.apply, self.reader.messages_of(page), below)

    async def lock(self, partition: int) -> list[StoredOffset]:
        held = await self.database.run(self.offsets.lock, [partition])
        return [{"partition": n, "offset": offset, "messageId": id} for n, (offset, id) in held.rows.items()]

    async def apply(self, history: list[Buffered], below: int) -> None:
        """Calls the handler for the messages below an offset."""
        tx, due = self.database.tx, [buffered for buffered in history if buffered.message.offset < below]
        for start in range(0, len(due), self.max_batch):
            if await tx.ended():
                raise RuntimeError("the transaction was ended before the key was complete")
            batch = due[start : start + self.max_batch]
            try:
                messages = [decodable(buffered) for buffered in batch]
                await tx.call(self.handle, messages if self.takes_batches else messages[0])
            except Exception as error:
                error.add_note(f"at offset {batch[0].message.offset}")
                raise


def decodable(buffered: Buffered) -> Message:
    if buffered.undecodable:
        raise buffered.undecodable
    return buffered.message


def checked(page: PointKeysPage, partition: int) -> PointKeysPage:
    """Raises unless a page that was read under the lock on this partition lets the transaction go on."""
    if "mismatch" in page:
        raise Error("offset_mismatch", page["mismatch"])
    if "refusal" in page:
        raise KeyRefused(page["refusal"])
    if page["partition"] != partition:
        raise OtherPartition(page["partition"])
    return page
