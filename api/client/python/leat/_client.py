from __future__ import annotations

import asyncio
import functools
import ssl
import time
import uuid
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from typing import Any, Literal, Self, TypedDict, Unpack, cast

from leat._causes import Causes, causes_of, id_of
from leat._consumer import Consumer
from leat._dead_letters import DeadLetters
from leat._decoders import Decoder, with_decoder
from leat._errors import Error
from leat._flows import await_flow, complete, page_of
from leat._history import key_of
from leat._holding import HoldingProjection
from leat._inbox import AsyncInbox, Inbox
from leat._message import BatchHandler, Handler, Message, dumps
from leat._payload import encode
from leat._projection import Projection
from leat._publisher import GENERATED, Publication, TaskPublisher, new_dedup_id
from leat._reader import Work
from leat._rebuild import KeyRebuilds
from leat._requests import CORRELATION, REPLY_TO, REPLY_TTL, await_reply, persist
from leat._signals import readers
from leat._subscription import Subscription
from leat._time_limit import TimeLimit
from leat._tracing import with_trace
from leat._tx import TxOptions, cancel_statement, execute_async, publish_statement
from leat._values import Duration, Key, duration, moment, seconds, used
from leat._versions import EventStore, retry_until_known
from leat._warnings import log_warnings
from leat.types import Channel, Flow, PolicyPatch, Published, TransactionResult


class ConsumeOptions(TypedDict, total=False):
    """See AsyncClient.consume."""

    prefetch: int | None
    lease: Duration | None
    keys: Sequence[Key] | None
    exclusive: bool
    single: bool
    priority: int


class SubscribeOptions(TypedDict, total=False):
    """See AsyncClient.subscribe."""

    point: str | None
    start: str | int | datetime | None
    epoch: int | None
    key: str | None
    partitions: int | None
    member: str | None
    auto_commit: bool
    report_failures: bool
    window_bytes: int | None


class AsyncClient(EventStore, DeadLetters, KeyRebuilds):
    """Calls a broker from one event loop. Use it with `async with`, or close it."""

    def __init__(
        self,
        url: str,
        *,
        token: str | Callable[[], str] | None = None,
        name: str | None = None,
        ssl: ssl.SSLContext | None = None,
        auto_cause: bool = True,
        trust_env: bool = False,
    ) -> None:
        """
        :param url: such as http://127.0.0.1:8080, or unix:/path for a broker that listens on a Unix socket.
        :param token: for a broker that has users. A function is called for each request and connection.
        :param name: the name of this program in the log. Default: its network address.
        :param ssl: authorities and certificates for https. Default: the authorities of the system.
        :param auto_cause: False keeps the message of a handler from becoming the cause of what the handler publishes.
        :param trust_env: use the proxy in HTTP_PROXY or HTTPS_PROXY, except for the hosts in NO_PROXY.
        """
        super().__init__(url, token, name, ssl, auto_cause, trust_env)
        self._publishers: dict[str, TaskPublisher] = {}
        self._reply_queues: set[str] = set()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Stops consume and subscribe as a cancellation does, waits for pending publishes, and disconnects."""
        mine = [reader for reader in readers if reader.client is self]
        for reader in mine:
            reader.stop()
        await asyncio.gather(*(reader.ended.wait() for reader in mine))
        await asyncio.gather(*(p.task for p in self._publishers.values() if p.task), return_exceptions=True)
        await super().close()

    async def declare(
        self,
        channel: str,
        *,
        kind: Literal["queue", "stream", "exchange"] = "queue",
        mode: Literal["standard", "fifo"] | None = None,
        type: Literal["direct", "fanout", "topic", "headers"] | None = None,
        policy: PolicyPatch | None = None,
    ) -> Channel:
        """Declares a channel. The call is idempotent.

        :param mode: of a queue. fifo keeps the order of each routing key.
        :param type: of an exchange.
        :param policy: settings, such as {"maxDeliveries": 3}.
        """
        spec = {"kind": kind, "mode": mode, "type": type, "policy": policy}
        body = {field: value for field, value in spec.items() if value is not None}
        channel_: Channel = await self.call("PUT", "/v1/channels/{name}", body, name=channel)
        return channel_

    async def publish(
        self,
        channel: str,
        payload: Any,
        *,
        key: Key = "",
        headers: Mapping[str, Any] | None = None,
        content_type: str | None = None,
        priority: int = 0,
        delay: Duration | None = None,
        deliver_at: datetime | None = None,
        ttl: Duration | None = None,
        expires_at: datetime | None = None,
        dedup_id: Key | None = None,
        caused_by: Causes | None = None,
        timeout: Duration | None = None,
    ) -> Published:
        """Stores a message, and returns when it is durable.

        Concurrent calls are batched into one request. If the broker is unreachable or does not respond, the
        client retries for a minute, and the message is still stored only once.

        :param payload: a JSON value, or bytes. A str with a content type other than JSON is stored as that text.
            Dataclasses and pydantic models become objects; UUIDs, decimals, datetimes and timedeltas become strings;
            enums their values.
        :param key: the routing key.
        :param delay: how long the message is not delivered; deliver_at is a time instead. Every duration may be a
            number of seconds, a timedelta, or text such as "5m".
        :param ttl: how long until the message expires; expires_at is a time instead.
        :param dedup_id: names the message, so that publishing it again does not store it again. Default: a new id.
            Without one ("") publishing is faster, but a lost response is an error.
        :param caused_by: up to 100 earlier messages, or their ids. Default: in a handler of consume or subscribe, its
            message.
        :param timeout: how long until it gives up, and raises the Error timeout. If that is uncertain, the message may
            be stored. Otherwise it is not, and will not be sent later.
        """
        limit = TimeLimit(self, timeout, idempotent=bool(dedup_id))
        message = self._message(
            payload,
            key=key,
            headers=headers,
            content_type=content_type,
            priority=priority,
            delay=delay,
            deliver_at=deliver_at,
            ttl=ttl,
            expires_at=expires_at,
            dedup_id=dedup_id,
            caused_by=caused_by,
        )
        body = dumps(message).encode()
        publication = Publication(body, message.get("routingKey", ""), repeatable=dedup_id != "", attempts=limit.attempts)
        try:
            return await limit.run(lambda: self._publish(channel, publication))
        except Error as error:
            if error.code == "timeout" and channel in self._publishers:
                self._publishers[channel].drop_abandoned_batch()
            raise

    async def _publish(self, channel: str, publication: Publication) -> Published:
        if channel not in self._publishers:
            self._publishers[channel] = TaskPublisher(self, channel, on_idle=self._publishers.pop)
        return await self._publishers[channel].publish(publication)

    async def replace(
        self, queue: str, payload: Any, *, timeout: Duration | None = None, **options: Unpack[TxOptions]
    ) -> Published:
        """Cancels the waiting messages of a key and publishes a new one, atomically. With a delay, that debounces.

        A message that a consumer has received or prefetched is in flight, and stays. It needs the right cancel or
        recover besides publish. If the response is lost, it repeats the request for up to a minute.

        :param timeout: see publish.
        :param options: those of publish. key is required.
        """
        limit = TimeLimit(self, timeout, idempotent=bool(options.get("dedup_id")))
        message = self._message(payload, **options)
        cancel = {"queue": queue, "routingKey": message.get("routingKey", "")}
        body = dumps({"cancel": [cancel], "publish": [{"channel": queue, "messages": [message]}]}).encode()
        send = functools.partial(limit.write, lambda: self._send("POST", "/v1/transactions", {}, body, silence=45))
        lost: list[Error] = []
        try:
            result: TransactionResult = await limit.run(
                lambda: retry_until_known(self, send, lost) if "dedupId" in message else send()
            )
        except Error as error:
            error.uncertain |= bool(lost)
            raise
        log_warnings(queue, result.get("cancel", ()))
        return result["publish"][0]["messages"][0]

    def _message(
        self,
        payload: Any,
        *,
        key: Key = "",
        headers: Mapping[str, Any] | None = None,
        content_type: str | None = None,
        priority: int = 0,
        delay: Duration | None = None,
        deliver_at: datetime | None = None,
        ttl: Duration | None = None,
        expires_at: datetime | None = None,
        dedup_id: Key | None = None,
        caused_by: Causes | None = None,
    ) -> dict[str, Any]:
        """Returns a message as the HTTP API takes it."""
        causes, their_log = causes_of(self, caused_by)
        headers = with_trace({**their_log, **(headers or {})})
        message = {
            "routingKey": str(key) if isinstance(key, uuid.UUID) else key,
            "priority": priority,
            "delay": duration("delay", delay),
            "deliverAt": moment("deliver_at", deliver_at),
            "ttl": duration("ttl", ttl),
            "expiresAt": moment("expires_at", expires_at),
            "dedupId": new_dedup_id() if dedup_id is None else dedup_id,
            "causedBy": causes,
        }
        return used(message) | encode(payload, content_type, headers)

    async def publish_tx(self, tx: Any, channel: str, payload: Any, **options: Unpack[TxOptions]) -> int:
        """Stores a message in the caller's database transaction, and returns its id. It commits or rolls back with it.

        The options are those of publish without timeout, and there is no dedup_id by default. If the message is
        refused, the driver raises its own error, with one of Leat's SQLSTATEs, and the transaction is aborted.

        The transaction is either in the broker's database, with the role leat_publisher, or in a database with an
        outbox (leat outbox sql). There, the id is 0.

        :param tx: a connection of psycopg 2 or 3 (or its cursor), asyncpg or Django, a session or connection of
            SQLAlchemy, or an Adapter. Only AsyncClient takes an asynchronous one.
        """
        return await execute_async(tx, publish_statement(self, channel, payload, **options))

    async def cancel(self, queue: str, key: Key) -> int:
        """Removes the ready, delayed and held messages of a routing key, and returns their number, which may be 0.

        Other dead letters stay. So do messages in flight, and a logged warning counts them. See also replace.
        """
        result = await self.call("POST", "/v1/queues/{name}/cancel", {"routingKey": key_of(key or "")}, name=queue)
        log_warnings(queue, [result])
        return int(result["cancelled"])

    async def cancel_tx(self, tx: Any, queue: str, key: Key) -> int:
        """Like cancel, but in the caller's database transaction.

        A publish_tx after it replaces the messages, unless it repeats the dedup_id of one: then it stores nothing.

        :param tx: as for publish_tx. It has to be read committed, and needs the right to call leat.cancel.
        """
        return await execute_async(tx, cancel_statement(queue, key))

    async def flow(
        self, message: int | Message, *, scope: Literal["all", "direct", "ancestors", "descendants"] = "all"
    ) -> Flow:
        """Returns the messages that led to a message and those that followed from them, by ascending id.

        The scope "direct" has the message's ancestors and descendants, and "all" adds the ancestors' other
        descendants. It reads as many pages as necessary. To read a very large flow page by page, use call.
        """
        return await complete(self, await page_of(self, id_of("flow", message), scope), scope)

    async def wait_for_flow(
        self, message: int | Message, *, timeout: Duration = 30, ignore_points: bool = False
    ) -> Flow:
        """Waits until everything that a message has set off is finished, and returns the message and its descendants.

        Then no descendant is ready, in flight or in backoff, and the replication points of their streams have passed
        them. Messages that are delayed on purpose are not awaited; "unfinished" lists them. After a dead letter, a
        stopped point or a parked message, it raises the Error flow_failed, which names the message and its error.

        :param timeout: how long until it raises the Error timeout.
        :param ignore_points: leaves out the replication points.
        """
        timeout = seconds("timeout", timeout)
        if not timeout > 0:
            raise ValueError("timeout must be greater than 0")
        return await await_flow(self, id_of("wait_for_flow", message), timeout, ignore_points)

    async def request(
        self,
        channel: str,
        payload: Any,
        *,
        timeout: Duration = 30,
        reply_to: str | None = None,
        key: Key = "",
        headers: Mapping[str, Any] | None = None,
        content_type: str | None = None,
        caused_by: Causes | None = None,
    ) -> Message:
        """Publishes a message, and returns the reply of its consumer.

        :param timeout: how long until it raises the Error timeout. If no consumer has the request, it expires.
        :param reply_to: the queue for the reply, which any number of requesters can share. The client declares it.
            Default: the channel's name with the suffix .replies
        """
        timeout = seconds("timeout", timeout)
        if not timeout > 0:
            raise ValueError("timeout must be greater than 0")
        queue, correlation = reply_to or f"{channel}.replies", uuid.uuid4().hex
        headers = {**(headers or {}), REPLY_TO: queue, CORRELATION: correlation}

        async def ask() -> Message:
            await self._declare_replies(queue)
            await self.publish(
                channel, payload, key=key, headers=headers, content_type=content_type, ttl=timeout, caused_by=caused_by
            )
            return await await_reply(self, queue, correlation)

        try:
            return await self._until(time.monotonic() + timeout, ask)
        except TimeoutError:
            raise Error("timeout", f"no reply came from {channel} within {timeout:g} s", uncertain=True) from None
        except Error:
            self._reply_queues.discard(queue)  # it may have been deleted, so redeclare it next time
            raise

    async def _declare_replies(self, queue: str) -> None:
        if queue not in self._reply_queues:
            try:
                await persist(self, lambda: self.declare(queue))
            except Error as error:
                if error.code != "forbidden":  # a user who may not declare the queue may still use an existing one
                    raise
            self._reply_queues.add(queue)

    async def reply(
        self,
        request: Message,
        payload: Any,
        *,
        headers: Mapping[str, Any] | None = None,
        content_type: str | None = None,
        caused_by: Causes | None = None,
    ) -> None:
        """Responds to a message that request has published. Only the first reply is stored."""
        queue, id = request.headers.get(REPLY_TO), request.headers.get(CORRELATION)
        if not (queue and id and isinstance(queue, str) and isinstance(id, str)):
            raise ValueError(f"the message is not a request: it lacks the header {REPLY_TO} or {CORRELATION}")
        try:
            await self.publish(
                queue,
                payload,
                key=id,
                dedup_id=GENERATED + id,
                ttl=REPLY_TTL,
                headers=headers,
                content_type=content_type,
                caused_by=caused_by,
            )
        except Error as error:
            if error.code != "dedup_conflict":
                raise

    async def consume(
        self,
        queue: str,
        handle: Handler,
        *,
        concurrency: int = 1,
        prefetch: int | None = None,
        lease: Duration | None = None,
        keys: Sequence[Key] | None = None,
        exclusive: bool = False,
        single: bool = False,
        priority: int = 0,
        decode: Decoder | None = None,
    ) -> None:
        """Calls handle for each message of a queue.

        When handle returns, the message is acked. When it raises, the message is retried as the queue's policy says;
        a Nack decides otherwise. Stop ends consume. The lease is extended as long as handle runs.

        After a lost connection, the client connects again. The queue has given the messages to other consumers by then,
        so an async handle is cancelled. At a cancellation, Ctrl-C or SIGTERM, it waits for the running handlers, and
        cancels async ones after 10 seconds. The queue gets the other messages back.

        :param handle: an async function, or a plain one, which runs in a thread.
        :param concurrency: messages that are handled at the same time. In a FIFO queue, those with the same routing key
            are still handled one after another.
        :param prefetch: messages that the consumer may have in hand. Default: 20, or twice the concurrency.
        :param lease: of each message. Default: the lease of the queue.
        :param keys: only messages with these routing keys. An empty list raises ValueError. Default: any key.
        :param exclusive: keep all other consumers away.
        :param single: get messages only when all single consumers that came earlier have left.
        :param priority: consumers with a higher one get messages first.
        :param decode: makes the payload that handle gets: a dataclass or an annotation such as list[Order], a pydantic
            model or TypeAdapter, or a function that takes the payload. If it raises anything but a Nack, the message
            becomes a dead letter at once, with the error class PayloadError. An annotation that cannot be filled from
            JSON raises TypeError at the start.
        """
        work = Work(handle, concurrency, decode=decode)
        await self._consume(queue, work, prefetch, lease, keys, exclusive, single, priority)

    async def consume_batches(
        self,
        queue: str,
        handle: BatchHandler,
        *,
        max_batch: int = 100,
        concurrency: int = 1,
        decode: Decoder | None = None,
        full_retry_batches: bool = False,
        isolate_retries: bool = False,
        **options: Unpack[ConsumeOptions],
    ) -> None:
        """Does the same as consume, but handle gets a list of the available messages, those of a FIFO key in order.

        An exception applies to the whole batch, unless it is a BatchError. Messages that decode refuses are left out.
        The messages of a failed batch are retried in smaller batches, and alone on their last attempt, so that a poison
        message does not make dead letters of the others.

        :param full_retry_batches: keep all retries in full batches, for a handler whose service limits its calls. A
            message that fails its whole batch then makes dead letters of the others too, unless handle raises a
            BatchError.
        :param isolate_retries: pass each retry to handle alone, so that a poison message costs the others only one
            attempt. Use it if messages have little time for retries, as with a TTL. It cannot be combined with
            full_retry_batches.
        """
        work = Work(handle, concurrency, max_batch, decode)
        await self._consume(
            queue, work, full_retry_batches=full_retry_batches, isolate_retries=isolate_retries, **options
        )

    async def _consume(
        self,
        queue: str,
        work: Work,
        prefetch: int | None = None,
        lease: Duration | None = None,
        keys: Sequence[Key] | None = None,
        exclusive: bool = False,
        single: bool = False,
        priority: int = 0,
        full_retry_batches: bool = False,
        isolate_retries: bool = False,
    ) -> None:
        if keys is not None:
            keys = [keys] if isinstance(keys, str | uuid.UUID) and keys else list(keys)
            if not keys:
                raise ValueError("keys must not be empty: leave it out to consume messages with any key")
        parameters = {
            "name": queue,
            "prefetch": prefetch or min(max(20, 2 * work.concurrency * (work.max_batch or 1)), 65_535),
            "lease": duration("lease", lease),
            "routingKeys": keys,
            "exclusive": exclusive or None,
            "single": single or None,
            "priority": priority or None,
        }
        await Consumer(self, work, parameters, full_retry_batches, isolate_retries).run()

    async def subscribe(
        self,
        stream: str,
        handle: Handler,
        *,
        point: str | None = None,
        start: str | int | datetime | None = None,
        epoch: int | None = None,
        key: str | None = None,
        concurrency: int = 1,
        partitions: int | None = None,
        member: str | None = None,
        auto_commit: bool = True,
        report_failures: bool = False,
        window_bytes: int | None = None,
        decode: Decoder | None = None,
    ) -> None:
        """Calls handle for each message of a stream, in order, and once for each while the program runs.

        It connects again after a lost connection, and continues where it was. An exception of handle ends it, and is
        raised; Stop ends it without one. At a cancellation, Ctrl-C or SIGTERM, it waits for the running handlers, and
        cancels async ones after 10 seconds.

        :param handle: an async function, or a plain one, which runs in a thread.
        :param point: the replication point that keeps the place of this program. It moves after handle has returned.
            After a crash, messages come again that were handled, but not committed. A new point is single-active:
            further subscriptions wait until this one ends.
        :param start: earliest, latest, an offset or a time. An existing point takes precedence. Default: earliest
            with a point, and latest without.
        :param epoch: of the offset in start. If the stream has another one, it is refused.
        :param key: a pattern of routing keys, such as fx.*. The members of a group must have the same one.
        :param concurrency: messages that are handled at the same time. Those with the same routing key are still
            handled one after another.
        :param partitions: more than 1 makes this subscription a member of a group, whose members share the stream by
            routing key.
        :param member: the name of this subscription at the point. Default: a random one.
        :param auto_commit: False leaves it to commit to move the point.
        :param report_failures: apply the failure policy of the point to exceptions: handle gets the message again
            after a backoff, until the point parks it or stops. Only the latter ends the subscription. A new
            subscription gets one try at the message at which the point has stopped, and waits if that fails.
        :param window_bytes: bounds the size of the messages that the client has received, but not handled. One message
            always fits. Default: 8 MiB, or 2 MiB times the concurrency.
        :param decode: as in consume, but its PayloadError counts as an exception of handle. Erased messages are
            skipped.
        """
        work = Work(handle, concurrency, decode=decode)
        await self._subscribe(
            stream, work, point, start, epoch, key, partitions, member, auto_commit, report_failures, window_bytes
        )

    async def subscribe_batches(
        self,
        stream: str,
        handle: BatchHandler,
        *,
        max_batch: int = 100,
        concurrency: int = 1,
        decode: Decoder | None = None,
        **options: Unpack[SubscribeOptions],
    ) -> None:
        """Does the same as subscribe, but handle gets a list of the available messages."""
        await self._subscribe(stream, Work(handle, concurrency, max_batch, decode), **options)

    async def project(
        self,
        stream: str,
        point: str,
        handle: Callable[[Any, Message], object],
        *,
        connect: Callable[[], Any],
        table: str = "leat_offsets",
        partitions: int | None = None,
        max_batch: int = 100,
        decode: Decoder | None = None,
        hold_keys_in: str | None = None,
        inbox: Inbox | AsyncInbox | None = None,
    ) -> None:
        """Applies a point's messages to a read model in PostgreSQL, each exactly once. It skips erased messages.

        A message that fails is tried alone, as the failure policy of the point says. While the database is unavailable,
        the runner waits, which counts no attempts. It ends as subscribe does with report_failures, with the driver's
        error if the password is wrong at the start, or with the Error offset_mismatch if the stream cannot continue the
        read model. Messages that it loses in a restore come again.

        :param point: a new one starts at the earliest message.
        :param handle: gets what an effect of Inbox.once gets, and a message. It must not end the transaction, or have
            effects outside it.
        :param connect: returns a new connection or session of a kind that Inbox or AsyncInbox takes, or Django's
            connection. With an asynchronous one, handle must be async.
        :param table: has the offsets, and is created if it is missing. It may have a schema.
        :param partitions: more than 1 lets several runners share the point as a consumer group.
        :param max_batch: the most messages in one transaction.
        :param decode: as in subscribe.
        :param hold_keys_in: a FIFO queue in which the point parks a poison message and the later messages of its key,
            while the other keys go on. The runner declares the queue, the point and its parkIn where they are missing,
            and applies the parked messages with handle. It raises point_conflict if they are set up otherwise.
        :param inbox: applies each parked message once. Default: the one that is named after the queue.
        """
        await self._project(
            stream, point, handle, connect, table, partitions, max_batch, decode, hold_keys_in, inbox, batches=False
        )

    async def project_batches(
        self,
        stream: str,
        point: str,
        handle: Callable[[Any, list[Message]], object],
        *,
        connect: Callable[[], Any],
        table: str = "leat_offsets",
        partitions: int | None = None,
        max_batch: int = 100,
        decode: Decoder | None = None,
        hold_keys_in: str | None = None,
        inbox: Inbox | AsyncInbox | None = None,
    ) -> None:
        """Does the same as project, but handle gets all messages of a transaction, to write them in one statement.

        If it fails, it gets each of these messages alone, so that only the one at fault counts an attempt.
        """
        await self._project(
            stream, point, handle, connect, table, partitions, max_batch, decode, hold_keys_in, inbox, batches=True
        )

    async def _project(
        self,
        stream: str,
        point: str,
        handle: Callable[[Any, Any], object],
        connect: Callable[[], Any],
        table: str,
        partitions: int | None,
        max_batch: int,
        decode: Decoder | None,
        hold_keys_in: str | None,
        inbox: Inbox | AsyncInbox | None,
        batches: bool,
    ) -> None:
        if decode is not None:
            Work(cast(Any, handle), 1)  # raises if the handler is invalid
            handle = with_decoder(handle, decode)
        parameters = {"name": stream, "point": point, "from": "earliest", "partitions": partitions}
        parameters |= {"key": None, "member": None}
        projection = self, parameters, handle, connect, table, max_batch, batches
        if hold_keys_in is not None:
            await HoldingProjection(hold_keys_in, inbox, *projection).run()
        elif inbox is not None:
            raise ValueError("inbox needs hold_keys_in")
        else:
            await Projection(*projection).run()

    async def _subscribe(
        self,
        stream: str,
        work: Work,
        point: str | None = None,
        start: str | int | datetime | None = None,
        epoch: int | None = None,
        key: str | None = None,
        partitions: int | None = None,
        member: str | None = None,
        auto_commit: bool = True,
        report_failures: bool = False,
        window_bytes: int | None = None,
    ) -> None:
        if start is None and point:
            start = "earliest"
        parameters = {
            "name": stream,
            "point": point,
            "from": moment("start", start) if isinstance(start, datetime) else start,
            "epoch": epoch,
            "key": key,
            "partitions": partitions,
            "member": member,
            "windowBytes": window_bytes,
        }
        await Subscription(self, work, parameters, auto_commit, report_failures).run()
