from __future__ import annotations

import asyncio
import base64
import ssl
import uuid
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from typing import Any, Literal, Self

from leat._consumer import Consumer
from leat._message import Handler, dumps, duration, moment
from leat._publisher import Publisher
from leat._reader import readers
from leat._subscription import Subscription
from leat._versions import EventStore
from leat.types import Channel, PolicyPatch, Published


class AsyncClient(EventStore):
    """Calls a broker from one event loop. Use it with `async with`, or close it."""

    def __init__(
        self,
        url: str,
        *,
        token: str | Callable[[], str] | None = None,
        name: str | None = None,
        ssl: ssl.SSLContext | None = None,
    ) -> None:
        """
        :param url: such as http://127.0.0.1:8080, or unix:/path for a broker that listens on a Unix socket.
        :param token: for a broker that has users. A function is called for each request and connection.
        :param name: the name of this program in the log. Default: its network address.
        :param ssl: authorities and certificates for https. Default: the authorities of the system.
        """
        super().__init__(url, token, name, ssl)
        self._publishers: dict[str, Publisher] = {}

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Ends consume and subscribe as a cancellation does, waits for the answers to publishes, and disconnects."""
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
        """Declares a channel. Repeating this changes nothing.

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
        key: str = "",
        headers: Mapping[str, Any] | None = None,
        content_type: str | None = None,
        priority: int = 0,
        delay: float | None = None,
        deliver_at: datetime | None = None,
        ttl: float | None = None,
        expires_at: datetime | None = None,
        dedup_id: str | None = None,
    ) -> Published:
        """Stores a message, and returns when it is durable.

        Calls at the same time share a request. If the broker cannot be reached or answers nothing, the client tries
        again for a minute, and the message is still stored only once.

        :param payload: a JSON value, or bytes.
        :param key: the routing key.
        :param delay: seconds before which the message is not delivered; deliver_at is a time instead.
        :param ttl: seconds after which the message expires; expires_at is a time instead.
        :param dedup_id: names the message, so that publishing it again does not store it again. Default: a new id.
            Without one ("") publishing is faster, but a lost answer is an error.
        """
        if dedup_id is None:
            dedup_id = uuid.uuid4().hex
        message = {
            "routingKey": key,
            "headers": headers,
            "contentType": content_type,
            "priority": priority,
            "delay": duration(delay),
            "deliverAt": moment(deliver_at),
            "ttl": duration(ttl),
            "expiresAt": moment(expires_at),
            "dedupId": dedup_id,
        }
        message = {field: value for field, value in message.items() if value}
        if isinstance(payload, bytes | bytearray | memoryview):
            message["payloadBase64"] = base64.b64encode(payload).decode()
        else:
            message["payload"] = payload
        line = dumps(message).encode()
        if channel not in self._publishers:
            self._publishers[channel] = Publisher(self, channel, on_idle=self._publishers.pop)
        return await self._publishers[channel].publish(line, repeatable=dedup_id != "")

    async def consume(
        self,
        queue: str,
        handle: Handler,
        *,
        concurrency: int = 1,
        prefetch: int | None = None,
        lease: float | None = None,
        keys: Sequence[str] = (),
        exclusive: bool = False,
        single: bool = False,
        priority: int = 0,
    ) -> None:
        """Calls handle for each message of a queue.

        When handle returns, the message is acked. When it raises, the message is retried as the queue's policy says;
        a Nack decides otherwise. Stop ends consume. The lease is extended as long as handle runs.

        After a lost connection, the client connects again. The queue has given the messages to other consumers by then,
        so an async handle is cancelled. At a cancellation, Ctrl-C or SIGTERM, running handlers have 10 seconds to
        finish, and the queue gets the other messages back.

        :param handle: an async function, or a plain one, which runs in a thread.
        :param concurrency: messages that are handled at the same time. In a FIFO queue, those with the same routing key
            are still handled one after another.
        :param prefetch: messages that the consumer may have in hand. Default: 20, or twice the concurrency.
        :param lease: seconds. Default: the lease of the queue.
        :param keys: only messages with these routing keys.
        :param exclusive: keep all other consumers away.
        :param single: get messages only when all single consumers that came earlier have left.
        :param priority: consumers with a higher one get messages first.
        """
        parameters = {
            "name": queue,
            "prefetch": prefetch or max(20, 2 * concurrency),
            "lease": duration(lease),
            "routingKeys": list(keys),
            "exclusive": exclusive or None,
            "single": single or None,
            "priority": priority or None,
        }
        await Consumer(self, handle, concurrency, parameters).run()

    async def subscribe(
        self,
        stream: str,
        handle: Handler,
        *,
        point: str | None = None,
        start: str | int | datetime = "latest",
        epoch: int | None = None,
        key: str | None = None,
        concurrency: int = 1,
        partitions: int | None = None,
        member: str | None = None,
    ) -> None:
        """Calls handle for each message of a stream, in order, and once for each while the program runs.

        It connects again after a lost connection, and continues where it was. An exception of handle ends it, and is
        raised; Stop ends it without one. At a cancellation, Ctrl-C or SIGTERM, running handlers have 10 seconds to
        finish.

        :param handle: an async function, or a plain one, which runs in a thread.
        :param point: the replication point that keeps the place of this program. It moves after handle has returned.
            After a crash, messages come again that were handled, but not committed.
        :param start: earliest, latest, an offset or a time. An existing point takes precedence.
        :param epoch: of the offset in start. If the stream has another one, it is refused.
        :param key: a pattern of routing keys, such as fx.*
        :param concurrency: messages that are handled at the same time. Those with the same routing key are still
            handled one after another.
        :param partitions: more than 1 makes this subscription a member of a group, whose members share the stream by
            routing key.
        :param member: the name of this subscription at the point. Default: a random one.
        """
        parameters = {
            "name": stream,
            "point": point,
            "from": moment(start) if isinstance(start, datetime) else start,
            "epoch": epoch,
            "key": key,
            "partitions": partitions,
            "member": member,
        }
        await Subscription(self, handle, concurrency, parameters).run()
