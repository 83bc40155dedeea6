from __future__ import annotations

import dataclasses
import logging
import random
import time
import uuid
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any, TypeVar

from leat._causes import Causes, causes_of
from leat._errors import Error
from leat._history import EventData, Snapshot, key_of, load_after, load_from
from leat._history import History as History
from leat._message import Message, dumps, pauses
from leat._payload import encode
from leat._publisher import RETRY_FOR
from leat._snapshots import Folding, Snapshots
from leat._transport import Transport, log_header
from leat._values import Duration, Key, duration, seconds
from leat.types import Point, PointOutcome, Published, Transaction, TransactionResult

T = TypeVar("T")
log = logging.getLogger("leat")

LIST_AS_PAYLOAD = (
    "append to %s stores a list as one event. Pass *events to store each item as an event, "
    "or leat.EventData(items) if the list is the payload"
)


async def retry_until_known(client: Transport, call: Callable[[], Awaitable[T]], lost: list[Error]) -> T:
    """Makes an idempotent call. Once its outcome is unknown, it repeats the call until that succeeds or fails for good.

    :param lost: gets the errors of the attempts with an unknown outcome.
    """
    backoff, until = pauses(), time.monotonic() + RETRY_FOR
    while True:
        try:
            return await call()
        except Error as error:
            if error.uncertain:
                lost.append(error)
            if not lost or not error.retryable or time.monotonic() > until:
                raise
            await client._sleep(max(next(backoff), error.retry_after))


def event_of(payload: Any) -> EventData:
    return payload if isinstance(payload, EventData) else EventData(payload)


def delivery_of(message: Message) -> dict[str, Any]:
    """Returns the fields with which the broker detects a stale delivery of a subscription."""
    fields = {"lease": message.fields.get("lease"), "generation": message.generation, "reader": message.reader}
    return {name: value for name, value in fields.items() if value}


class EventStore(Transport):
    """Versioned streams, transactions and read models."""

    async def load(self, stream: str, key: Key, *, from_version: int = 1, snapshot: Snapshot | None = None) -> History:
        """Returns the messages of a key that a versioned stream keeps, and the gaps among them.

        :param from_version: of the first message to load.
        :param snapshot: loads only the messages that follow it. It is ignored if it is ahead of the key, or if an
            erasure, a restore or the deletion of the stream has outdated it, so start from History.snapshot.
        """
        if from_version == 1:
            return (await load_after(self, stream, key_of(key), snapshot))[0]
        if snapshot is not None:
            raise ValueError("from_version and snapshot cannot be given together")
        return await load_from(self, stream, key_of(key), from_version)

    async def append(
        self,
        stream: str,
        key: Key,
        *payloads: Any,
        expected_version: int,
        expected_versions: Mapping[str, int] | None = None,
        headers: Mapping[str, Any] | None = None,
        content_type: str | None = None,
        dedup_id: Key | None = None,
        caused_by: Causes | None = None,
    ) -> list[Published]:
        """Stores payloads under a key, all or none. Raises version_conflict if the key has moved on.

        If the response is lost, it repeats the request for up to a minute. Only after an Error that is uncertain is it
        unknown whether the payloads were stored.

        :param payloads: one argument for each event, so pass a list of events as `*events`. An EventData adds its own
            headers. Without any, the call only checks the versions.
        :param expected_version: 0 for a new key.
        :param expected_versions: of other keys that must be unchanged.
        :param dedup_id: names the call, so that it can be repeated after an uncertain error. Default: a new id.
            Without one ("") appending is faster, but a lost response is an error.
        :param caused_by: see publish.
        """
        key = key_of(key)
        if len(payloads) == 1 and type(payloads[0]) in (list, tuple):
            log.warning(LIST_AS_PAYLOAD, stream)
        name = uuid.uuid4().hex if dedup_id is None else dedup_id
        messages: list[dict[str, Any]] = []
        causes, their_log = causes_of(self, caused_by)
        headers = {**their_log, **(headers or {})}
        for n, event in enumerate(map(event_of, payloads)):
            message = encode(event.payload, event.content_type or content_type, {**headers, **event.headers})
            message |= {"routingKey": key, "expectedVersion": expected_version + n}
            if causes:
                message["causedBy"] = causes
            messages.append(message | {"dedupId": f"{name}/{n}"} if name else message)
        versions = {key_of(other): version for other, version in (expected_versions or {}).items()}
        if not payloads:
            versions[key] = expected_version
        body = dumps({"messages": messages, "expectedVersions": versions}).encode()

        async def send() -> list[Published]:
            result = await self._send("POST", "/v1/channels/{name}/messages", {"name": stream}, body, silence=45)
            return list(result["messages"])

        lost: list[Error] = []
        began = time.monotonic()
        try:
            return await (retry_until_known(self, send, lost) if name else send())
        except Error as error:
            if not (lost and payloads) or error.code == "dedup_conflict":
                raise
            if error.code == "version_conflict" and await self._remembers(stream, began):
                raise
            raise dataclasses.replace(lost[0], retryable=dedup_id is not None and error.retryable) from error

    async def _remembers(self, stream: str, since: float) -> bool:
        """Returns whether a stream still knows dedup ids of that time. If not, a retry conflicts with its original."""
        try:
            channel = await retry_until_known(self, lambda: self.call("GET", "/v1/channels/{name}", name=stream), [])
        except Error:
            return False
        return time.monotonic() - since < seconds("dedupWindow", channel["policy"]["dedupWindow"])

    async def update(
        self,
        stream: str,
        key: Key,
        decide: Callable[[History], Sequence[Any] | Awaitable[Sequence[Any]]],
        *,
        snapshots: Snapshots | None = None,
        snapshot: Snapshot | None = None,
        allow_trimmed: bool = False,
        dedup_id: Key | None = None,
        caused_by: Causes | None = None,
    ) -> list[Published]:
        """Loads a key and appends the payloads that decide returns. After a version conflict it starts over.

        Calling it again is safe after any Error that is retryable.

        :param decide: an async function, or a plain one. It must have no side effects. Client calls a plain one in the
            caller's thread, and AsyncClient in another.
        :param snapshots: gives decide the key's state in History.state. The client folds only the events after the
            latest snapshot, and stores new snapshots. If it cannot, it logs that, and the update still succeeds.
        :param snapshot: one that you keep yourself, instead of snapshots; see load.
        :param allow_trimmed: decide also if retention has removed messages. Otherwise that raises history_trimmed.
        :param dedup_id: names the command, so that it is stored once within the dedupWindow of the stream. Repeating
            it returns the first result, marked as duplicate, without calling decide.
        :param caused_by: see publish.
        """
        if snapshots:
            if snapshot or snapshots.stream == stream:
                raise ValueError("snapshots needs a stream of its own, and cannot be given together with snapshot")
            folding = Folding(self, snapshots, key_of(key))
            stored = await self.update(
                stream,
                key,
                lambda history: decide(folding.fold(history)),
                snapshot=await retry_until_known(self, folding.load, []),
                allow_trimmed=allow_trimmed,
                dedup_id=dedup_id,
                caused_by=caused_by,
            )
            await folding.store()
            return stored
        backoff = pauses(0.002, 0.2)
        conflict: Error | None = None
        while True:
            history, appended = await retry_until_known(
                self, lambda: load_after(self, stream, key_of(key), snapshot, dedup_id), []
            )
            if appended:
                return appended
            if conflict:
                raise conflict
            if not allow_trimmed and any(gap["cause"] == "retention" for gap in history.gaps):
                raise Error("history_trimmed", f"retention has removed a part of the history of {key} in {stream}")
            payloads = await self._decide(partial(decide, history))
            if not isinstance(payloads, list | tuple):
                raise TypeError("decide must return a list of payloads")
            if not payloads:
                return []
            events = map(event_of, payloads)
            try:
                return await self.append(
                    stream, key, *events, expected_version=history.version, dedup_id=dedup_id, caused_by=caused_by
                )
            except Error as error:
                if error.uncertain and not dedup_id:
                    error.retryable = False  # a retry could apply the update twice
                # Retry only if the key's version has changed. Otherwise the conflict means that
                # some, but not all, of the payloads were duplicates, and it would repeat forever.
                current = error.problem and error.problem.get("current")
                if dedup_id and error.code == "dedup_conflict":
                    conflict = error  # a concurrent call may have stored this command, so look it up once more
                elif not current or current["version"] == history.version:
                    raise
            await self._sleep(next(backoff))

    async def transact(self, transaction: Transaction) -> TransactionResult:
        """Publishes, acks and commits points atomically. With an ack or a commit, the call is idempotent."""
        body: dict[str, Any] = dict(transaction)
        causes, their_log = causes_of(self, None)

        def caused(message: Mapping[str, Any]) -> Mapping[str, Any]:
            headers = {**their_log, **(message.get("headers") or {})}
            return message if "causedBy" in message else {**message, "causedBy": causes, "headers": headers}

        if causes and body.get("publish") and not body.get("noAutoCause"):
            body["publish"] = [
                {**part, "messages": [*map(caused, part.get("messages", ()))]} for part in body["publish"]
            ]
        result: TransactionResult = await self.call("POST", "/v1/transactions", body)
        return result

    async def commit(self, stream: str, point: str, message: Message) -> None:
        """Commits a message of a subscription without auto_commit, and all earlier ones of its partition.

        Repeating this, or committing an earlier message, changes nothing. Neither does a message that was delivered
        before a reset of the point. Raises point_taken if another reader has taken over.
        """
        await self._commit(stream, point, message, message.offset, ("commit_behind", "point_moved"))

    async def _commit(self, stream: str, point: str, message: Message, offset: int, ignored: Sequence[str]) -> None:
        body = {"offset": offset, "epoch": message.epoch, **delivery_of(message)}
        path, names = "/v1/streams/{name}/points/{point}/commit", {"name": stream, "point": point}
        try:
            await self._send("POST", path, names, dumps(body).encode(), 300, log_header(message.log))
        except Error as error:
            if error.code not in ignored:
                raise

    async def report_failure(self, stream: str, point: str, message: Message, reason: str) -> PointOutcome:
        """Reports a failed attempt at a message of a subscription, whose earlier messages are processed.

        The failure policy of the point decides the outcome. It is also parked if the point has passed the message
        already, as after a report whose response was lost. Raises point_moved if the point was reset since the
        delivery, and point_taken if another member has the partition.

        If the response is lost, it repeats the report for up to a minute, and the attempt counts once.
        """
        report = {"reason": reason, "reportId": 1 + random.SystemRandom().getrandbits(31)}
        try:
            return await retry_until_known(self, lambda: self._send_failure(stream, point, message, report), [])
        except Error as error:
            if error.code != "unknown_field":  # unknown_field: an older broker, which cannot deduplicate retries
                raise
        return await self._send_failure(stream, point, message, {"reason": reason})

    async def _send_failure(self, stream: str, point: str, message: Message, report: Mapping[str, Any]) -> PointOutcome:
        if message.offset > 0:  # commit earlier messages: only the first uncommitted one can be reported as failed
            await self._commit(stream, point, message, message.offset - 1, ("commit_behind",))
        path = "/v1/streams/{name}/points/{point}/fail"
        body = {"offset": message.offset, **report, **delivery_of(message)}
        try:
            result: PointOutcome = await self.call("POST", path, body, name=stream, point=point)
        except Error as error:
            resume = error.problem.get("resume") if error.problem else None
            if error.code == "point_moved" and resume and resume["offset"] > message.offset:
                return {"outcome": "parked"}
            raise
        return result

    async def wait_for_point(self, stream: str, point: str, offset: int, *, wait: Duration = 5) -> Point:
        """Returns when a point has passed an offset. Raises busy after wait, which is at most 30 seconds.

        The outcome of the result says whether that message was committed, parked or skipped.
        """
        path = "/v1/streams/{name}/points/{point}"
        query = {"minOffset": offset, "wait": duration("wait", wait)}
        found: Point = await self.call("GET", path, name=stream, point=point, **query)
        return found

    async def fail_point(self, stream: str, point: str, offset: int, reason: str) -> str:
        """Reports a failed attempt at the next message of a point. Returns retry, stopped or parked."""
        body = {"offset": offset, "reason": reason}
        result = await self.call("POST", "/v1/streams/{name}/points/{point}/fail", body, name=stream, point=point)
        return str(result["outcome"])
