from __future__ import annotations

import dataclasses
import random
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import closing
from functools import partial
from typing import Any, TypeVar

from leat._causes import Causes, causes_of
from leat._clones import isolated, require_clone
from leat._decoders import Decoder, decoding
from leat._entities import Caching, EntityCache, events_in, provisional_results
from leat._errors import Error, Nack
from leat._history import EventData, Snapshot, decode_event, key_of, load_after, load_from, refusal_of
from leat._history import History as History
from leat._message import Message, dumps, pauses
from leat._payload import PayloadError, encode
from leat._publisher import RETRY_FOR, new_dedup_id
from leat._snapshots import Folding, Snapshots
from leat._time_limit import TimeLimit
from leat._tracing import current_span, with_trace
from leat._transport import Transport, log_header
from leat._turns import Line, Turn
from leat._values import Duration, Key, duration, seconds, used
from leat.types import Point, PointOutcome, Published, Transaction, TransactionResult

T = TypeVar("T")
Append = Callable[[int, str | None, Sequence[Any]], Awaitable[list[Published]]]
"""appends the payloads of a decision, with the version and the basis that it rests on"""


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


def decoding_history(decode: Decoder | None) -> Callable[[History], History]:
    """Returns a function that decodes the payloads of a history."""
    if decode is None:
        return lambda history: history
    decoded = partial(decode_event, decoding(decode))
    return lambda history: dataclasses.replace(history, messages=[*map(decoded, history.messages)])


def check_events(
    request: bytes, results: Sequence[Any], decode: Decoder | None, caching: Caching | None, folding: Folding | None
) -> None:
    """Raises if the decoder or the fold refuses a new event. Once stored, it would make every later update fail."""
    decoded = decoding(decode) if decode else lambda event: event
    try:
        new = [*map(decoded, events_in(request, "", results))]
        if caching:
            caching.fold_new(new)
        elif folding:
            folding.fold_new(new, decoded)
    except PayloadError as error:
        raise PayloadError(f"the new events were not stored: {error}") from error.__cause__


def delivery_of(message: Message) -> dict[str, Any]:
    """Returns the fields with which the broker detects a stale delivery of a subscription."""
    return used({"lease": message.fields.get("lease"), "generation": message.generation, "reader": message.reader})


class EventStore(Transport):
    """Versioned streams, transactions and read models."""

    async def load(
        self,
        stream: str,
        key: Key,
        *,
        from_version: int = 1,
        snapshot: Snapshot | None = None,
        decode: Decoder | None = None,
        timeout: Duration | None = None,
    ) -> History:
        """Returns the messages of a key that a versioned stream keeps, and the gaps among them.

        :param from_version: of the first message to load.
        :param snapshot: loads only the messages that follow it. It is ignored if it is ahead of the key, or if an
            erasure, a restore or the deletion of the stream has outdated it, so start from History.snapshot.
        :param decode: turns each payload into your own type, as in consume. A payload that it refuses raises
            PayloadError, which names the event's key and version.
        :param timeout: how long until it gives up, and raises the Error timeout.
        """
        limit = TimeLimit(self, timeout)
        decoded = decoding_history(decode)
        if from_version == 1:
            history, _ = await limit.run(lambda: load_after(self, stream, key_of(key), snapshot))
            return decoded(history)
        if snapshot is not None:
            raise ValueError("from_version and snapshot cannot be given together")
        return decoded(await limit.run(lambda: load_from(self, stream, key_of(key), from_version)))

    async def append(
        self,
        stream: str,
        key: Key,
        *payloads: Any,
        expected_version: int,
        expected_basis: str | None = None,
        expected_versions: Mapping[str, int] | None = None,
        headers: Mapping[str, Any] | None = None,
        content_type: str | None = None,
        dedup_id: Key | None = None,
        caused_by: Causes | None = None,
        timeout: Duration | None = None,
    ) -> list[Published]:
        """Stores payloads under a key, all or none. Raises version_conflict if the key has moved on.

        If the response is lost, it repeats the request for up to a minute. Only after an Error that is uncertain is it
        unknown whether the payloads were stored.

        :param payloads: one argument for each event, so pass a list of events as `*events`. A list itself is refused,
            unless it is in an EventData, which can also add headers. Without any, the call only checks the versions.
        :param expected_version: 0 for a new key.
        :param expected_basis: of the History with that version. Payloads are then also refused if an erasure or a
            restore has changed that history.
        :param expected_versions: of other keys that must be unchanged.
        :param dedup_id: names the call, so that it can be repeated after an uncertain error. Default: a new id.
            Without one ("") appending is faster, but a lost response is an error.
        :param caused_by: see publish.
        :param timeout: see publish.
        """
        limit = TimeLimit(self, timeout, idempotent=bool(dedup_id))
        if any(isinstance(payload, list) or type(payload) is tuple for payload in payloads):
            raise TypeError(
                "append takes one argument for each event, not a list. Pass *events to store each item as an event, "
                "or leat.EventData(items) to store the list as one"
            )
        if expected_basis and not payloads:
            raise ValueError("expected_basis needs a payload")
        events = [event_of(payload) for payload in payloads]
        options = expected_basis, dedup_id, caused_by, expected_versions, headers, content_type
        body = self._append_body(key_of(key), events, expected_version, *options)
        return await limit.run(lambda: self._send_append(stream, body, dedup_id, bool(payloads), limit))

    def _append_body(
        self,
        key: str,
        events: Sequence[EventData],
        expected_version: int,
        basis: str | None,
        dedup_id: Key | None,
        caused_by: Causes | None,
        expected_versions: Mapping[str, int] | None = None,
        headers: Mapping[str, Any] | None = None,
        content_type: str | None = None,
    ) -> bytes:
        name = new_dedup_id() if dedup_id is None else dedup_id
        messages: list[dict[str, Any]] = []
        causes, their_log = causes_of(self, caused_by)
        headers = {**their_log, **(headers or {})}
        for n, event in enumerate(events):
            message = encode(event.payload, event.content_type or content_type, with_trace({**headers, **event.headers}))
            message |= {"routingKey": key, "expectedVersion": expected_version + n}
            if basis and n == 0:
                message["expectedBasis"] = basis
            if causes:
                message["causedBy"] = causes
            messages.append(message | {"dedupId": f"{name}/{n}"} if name else message)
        versions = {key_of(other): version for other, version in (expected_versions or {}).items()}
        if not events:
            versions[key] = expected_version
        return dumps({"messages": messages} | used({"expectedVersions": versions})).encode()

    async def _send_append(
        self, stream: str, body: bytes, dedup_id: Key | None, stores: bool, limit: TimeLimit
    ) -> list[Published]:
        post = partial(self._send, "POST", "/v1/channels/{name}/messages", {"name": stream}, body, silence=45)

        async def send() -> list[Published]:
            result = await (limit.write(post) if stores else post())
            return list(result["messages"])

        lost: list[Error] = []
        began = time.monotonic()
        try:
            return await (retry_until_known(self, send, lost) if dedup_id is None or dedup_id else send())
        except Error as error:
            if not (lost and stores) or error.code == "dedup_conflict":
                raise
            if error.code == "version_conflict" and await self._remembers(stream, began):
                limit.attempts.may_be_stored = False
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
        allow_erased: bool = False,
        allow_trimmed: bool = False,
        dedup_id: Key | None = None,
        caused_by: Causes | None = None,
        cache: EntityCache | None = None,
        decode: Decoder | None = None,
        clone: Callable[[Any], Any] | None = None,
        timeout: Duration | None = None,
    ) -> list[Published]:
        """Loads a key and appends the payloads that decide returns.

        It starts over if another append, an erasure or a restore has changed the key meanwhile. Calling it again is safe
        after any Error that is retryable. The updates of one key in one client take turns, so that they do not conflict
        with each other.

        :param decide: an async function, or a plain one. It must have no side effects. Client calls a plain one in the
            caller's thread, and AsyncClient in another.
        :param snapshots: gives decide the key's state in History.state. The client folds only the events after the
            latest snapshot, and stores new snapshots. If it cannot, it logs that, and the update still succeeds.
        :param snapshot: one that you keep yourself, instead of snapshots; see load. Each call of decide gets a
            copy of its state, which clone makes.
        :param allow_erased: decide also if some of the key's events were erased. Otherwise that raises history_trimmed,
            as it still does if retention has removed events that no snapshot covers.
        :param allow_trimmed: decide on whatever retention and erasures have left of the history.
        :param dedup_id: names the command, so that it is stored once while the stream keeps its events. Repeating
            it returns the first result, marked as duplicate, without calling decide, except on a cached state.
        :param caused_by: see publish.
        :param cache: gives decide the key's state in History.state, and no messages. If the cache has that state, the
            update appends without loading. It loads after all if decide raises, returns nothing, or is outdated.
        :param decode: as in load. If it or the fold refuses a new event, update stores nothing, and raises PayloadError.
        :param clone: returns a copy of the state in snapshot that shares nothing that decide changes, as copy.deepcopy
            does. It is required unless the state is a scalar, such as a number, a string or None.
        :param timeout: as in publish, for the wait for a turn and all loads, decisions and appends together. Client
            does not interrupt decide, but appends nothing once the time is over.
        """
        limit = TimeLimit(self, timeout, idempotent=bool(dedup_id))
        if clone and (cache or snapshots):
            raise ValueError("clone is for a snapshot that you keep yourself. An EntityCache takes its own")
        if cache and (snapshot or snapshots):
            raise ValueError("cache cannot be given together with snapshot or snapshots: give the cache its snapshots")
        snapshots = cache._snapshots if cache else snapshots
        if snapshots and (snapshot or snapshots.stream == stream):
            raise ValueError("snapshots needs a stream of its own, and cannot be given together with snapshot")
        require_clone(snapshot.state if snapshot else None, clone, "update")
        key, decoded = key_of(key), decoding_history(decode)
        folding = Folding(self, snapshots, key) if snapshots else None
        allow_erased = allow_erased or allow_trimmed
        turn = Turn(self, self._lines.setdefault((stream, key), Line()))
        caching: Caching | None = None
        start = [] if folding else [snapshot]  # the snapshot that loads start from, once it has been read

        async def load() -> tuple[History, list[Published]]:
            await turn.wait()
            if caching and (loaded := await caching.catch_up(self, dedup_id)):
                return loaded
            if folding and not start:
                start.append(await folding.load())
            return await load_after(self, stream, key, start[0], dedup_id)

        async def decide_on_loaded(history: History) -> Any:
            if not allow_trimmed and (refusal := refusal_of(history, stream, key, allow_erased)):
                raise refusal
            return await self._decide(lambda: decide(with_state(decoded(history))))

        def with_state(history: History) -> History:
            if caching and caching.resuming:
                return caching.resume(history)
            history = folding.fold(history) if folding else isolated(history, clone)
            return caching.load(history) if caching else history

        async def append(version: int, basis: str | None, payloads: Sequence[Any]) -> list[Published]:
            events = [event_of(payload) for payload in payloads]
            body = self._append_body(key, events, version, basis=basis, dedup_id=dedup_id, caused_by=caused_by)
            if decode is not None or caching or folding:  # where decide runs, since the application's functions may block
                results = provisional_results(version, len(events))
                await self._decide(partial(check_events, body, results, decode, caching, folding))
            try:
                stored = await self._send_append(stream, body, dedup_id, True, limit)
            except Error as error:
                if error.uncertain and not dedup_id:
                    error.retryable = False  # a retry could apply the update twice
                raise
            if caching:
                caching.appended(stored, body, self._log)
            return stored

        async def decide_and_append() -> list[Published]:
            if caching and (remembered := caching.remembered(allow_erased)):
                stored = await self._try_remembered(remembered, lambda: decide(with_state(decoded(remembered))), append)
                if stored and not (dedup_id and stored[0]["duplicate"]):  # the first call may have stored more events
                    return stored
            return await self._load_and_append(load, decide_on_loaded, append, dedup_id)

        with closing(turn):
            await limit.run(turn.wait)
            caching = Caching(cache, stream, key) if cache else None
            try:
                stored = await limit.run(decide_and_append)
            except Exception as error:
                if folding and folding.misfit:
                    await folding.advise(error, stream, allow_erased, limit)
                    await folding.store(limit)  # or an entity that refuses everything would be replayed for ever
                raise
            finally:
                if caching:
                    caching.close()
            if folding:
                await folding.store(limit)
            return stored

    async def _try_remembered(self, history: History, decide: Callable[[], Any], append: Append) -> list[Published]:
        """Appends a decision on a cached state. Returns nothing if the key has to be loaded first."""
        try:
            payloads = await self._decide(decide)
        except Exception:  # a refusal counts only if the state is known to be current
            return []
        if not (isinstance(payloads, list | tuple) and payloads):
            return []
        try:
            return await append(history.version, history.basis, payloads)
        except (PayloadError, Nack):  # a refusal by the decoder or the fold, too
            return []
        except Error as error:
            if error.code not in ("version_conflict", "dedup_conflict"):
                raise
            return []

    async def _load_and_append(
        self,
        load: Callable[[], Awaitable[tuple[History, list[Published]]]],
        decide: Callable[[History], Awaitable[Any]],
        append: Append,
        dedup_id: Key | None,
    ) -> list[Published]:
        backoff = pauses(0.002, 0.2)
        conflict: Error | None = None
        while True:
            history, appended = await retry_until_known(self, load, [])
            if appended:
                return appended
            if conflict:
                raise conflict
            payloads = await decide(history)
            if not isinstance(payloads, list | tuple):
                raise TypeError("decide must return a list of payloads")
            if not payloads:
                return []
            try:
                return await append(history.version, history.basis, payloads)
            except Error as error:
                # Retry only if the key's history has changed. Otherwise the conflict means that
                # some, but not all, of the payloads were duplicates, and it would repeat forever.
                current = error.problem and error.problem.get("current")
                if dedup_id and error.code == "dedup_conflict":
                    conflict = error  # a concurrent call may have stored this command, so look it up once more
                elif not current or (current["version"] == history.version and error.field != "expectedBasis"):
                    raise
            await self._sleep(next(backoff))

    async def transact(self, transaction: Transaction, *, timeout: Duration | None = None) -> TransactionResult:
        """Publishes, acks and commits points atomically. With an ack or a commit, the call is idempotent.

        :param timeout: see publish.
        """
        body: dict[str, Any] = dict(transaction)
        limit = TimeLimit(self, timeout, idempotent=bool(body.get("ack") or body.get("commit")))
        causes, their_log = causes_of(self, None)

        def completed(message: Mapping[str, Any]) -> Mapping[str, Any]:
            headers = with_trace(message.get("headers") or {})
            if causes and "causedBy" not in message and not body.get("noAutoCause"):
                return {**message, "causedBy": causes, "headers": {**their_log, **headers}}
            return {**message, "headers": headers} if headers else message

        if body.get("publish") and (causes or current_span()):
            body["publish"] = [
                {**part, "messages": [*map(completed, part.get("messages", ()))]} for part in body["publish"]
            ]
        post = partial(self.call, "POST", "/v1/transactions", body)
        result: TransactionResult = await limit.run(lambda: limit.write(post))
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

        If the point parks the message and holds its key, it raises point_moved too, with the subcode parked. Then
        handle no further message of the same generation: those that are not held come again.

        If the response is lost, it repeats the report for up to a minute, and the attempt counts once.
        """
        return await self._report_failure(stream, point, message, new_report(reason))

    async def _report_failure(self, stream: str, point: str, message: Message, report: Mapping[str, Any]) -> PointOutcome:
        return await retry_until_known(self, lambda: self._send_failure(stream, point, message, report), [])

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

    async def wait_for_point(
        self, stream: str, point: str, offset: int, *, wait: Duration = 5, timeout: Duration | None = None
    ) -> Point:
        """Returns when a point has committed an offset. Raises busy after wait, which is at most 30 seconds.

        If the point has parked or skipped that message, it raises the Error not_processed, whose point has the outcome.
        In a consumer group, it waits only for that message's partition.

        :param timeout: how long until it gives up, and raises the Error timeout. Unlike wait, which the broker
            enforces, it also ends a call to a frozen broker. Make it longer than wait.
        """
        limit = TimeLimit(self, timeout, only_waits=True)
        path = "/v1/streams/{name}/points/{point}"
        query = {"minOffset": offset, "wait": duration("wait", wait)}
        found: Point = await limit.run(lambda: self.call("GET", path, name=stream, point=point, **query))
        if (outcome := found.get("outcome")) in ("parked", "skipped"):
            detail = f"Point {point} of {stream} has {outcome} offset {offset}, so its readers have not processed it."
            raise Error("not_processed", detail, point=found)
        return found

    async def fail_point(self, stream: str, point: str, offset: int, reason: str) -> str:
        """Reports a failed attempt at the next message of a point. Returns retry, stopped or parked.

        If the point parks the message and holds its key, this raises point_moved instead, with the subcode parked.
        """
        body = {"offset": offset, "reason": reason}
        result = await self.call("POST", "/v1/streams/{name}/points/{point}/fail", body, name=stream, point=point)
        return str(result["outcome"])


def new_report(reason: str) -> dict[str, Any]:
    """Returns the report of a failed attempt, which counts once however often it is sent."""
    return {"reason": reason, "reportId": 1 + random.SystemRandom().getrandbits(31)}
