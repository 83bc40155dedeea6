"""Connections are cut at every moment. Nothing is lost, and nothing doubled beyond what the guarantees allow."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterator
from typing import Any

import pytest
from conftest import Broker

from leat import AsyncClient, Message, _consumer, _publisher, _reader, _subscription


class Proxy:
    """Passes connections on to a broker, and cuts each after a number of bytes."""

    def __init__(self, port: int, budgets: Iterator[int]) -> None:
        self.port = port
        self.budgets = budgets
        self.cuts = 0

    async def __aenter__(self) -> str:
        self.server = await asyncio.start_server(self.serve, "127.0.0.1", 0)
        return f"http://127.0.0.1:{self.server.sockets[0].getsockname()[1]}"

    async def __aexit__(self, *_: object) -> None:
        self.server.close()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        left = next(self.budgets)
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self.port)

        async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
            nonlocal left
            while left > 0 and (data := await source.read(65536)):
                target.write(data[: max(left, 0)])
                left -= len(data)
                await target.drain()

        copies = [asyncio.create_task(copy(reader, far_writer)), asyncio.create_task(copy(far_reader, writer))]
        await asyncio.wait(copies, return_when=asyncio.FIRST_COMPLETED)
        self.cuts += left <= 0
        for task in copies:
            task.cancel()
        await asyncio.gather(*copies, return_exceptions=True)
        for end in writer, far_writer:
            if random.random() < 0.5:
                end.transport.abort()  # a TCP reset
            end.close()


def check(readers: list[asyncio.Task[None]]) -> None:
    for reader in readers:
        if reader.done():
            reader.result()
            raise AssertionError("a reader has ended")


def every_moment(step: int) -> Iterator[int]:
    """Cuts a connection a few bytes later each time. Between these, others live long enough for some progress."""
    while True:
        for budget in range(1, 4000, step):
            yield budget
            yield random.randrange(2_000, 50_000)


@pytest.mark.parametrize("mode", ["standard", "fifo"])
def test_connections_are_cut_at_every_moment(
    broker: Broker, name: str, mode: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in _publisher, _reader:
        pauses = module.pauses
        monkeypatch.setattr(module, "pauses", lambda pauses=pauses, **_: pauses(first=0.001, longest=0.01))

    # Use a small flow-control window, because one frame may hold all of it. If every connection
    # were cut before a full frame arrived, a lagging reader would never catch up.
    monkeypatch.setattr(_subscription, "WINDOW", 100)

    # A message whose ack the broker confirmed must never be redelivered.
    acked: set[str] = set()
    settled = _consumer.Consumer._settled

    def note(self: _consumer.Consumer, response: Any) -> None:
        how, receipts = self.sent[response["id"]]
        if how["type"] == "ack" and response["type"] == "settled":
            lost = {failed["receipt"] for failed in response["failed"]}
            acked.update(receipt.split(":")[1] for receipt in receipts if receipt not in lost)
        settled(self, response)

    monkeypatch.setattr(_consumer.Consumer, "_settled", note)
    total = 1500
    queue, stream = name + ".queue", name + ".stream"
    consumed: list[tuple[str, int]] = []
    returned: list[int] = []
    read: list[tuple[str, int]] = []

    async def consume(message: Message) -> None:
        if str(message.id) in acked:  # do not assert here: in a handler, that would only nack the message
            returned.append(message.id)
        await asyncio.sleep(random.choice([0, 0, 0.002]))
        consumed.append((message.key, message.payload))

    async def subscribe(message: Message) -> None:
        read.append((message.key, message.payload))

    async def main() -> None:
        async with AsyncClient(broker.url) as direct:
            # Allow unlimited deliveries, because each cut connection costs the messages being
            # handled an attempt.
            await direct.declare(
                queue, mode=mode, policy={"maxDeliveries": 0, "retry": {"baseDelay": "1ms", "maxDelay": "1ms"}}
            )
            await direct.declare(stream, kind="stream")
            proxies = [Proxy(broker.port, every_moment(step)) for step in (17, 37, 41)]
            async with proxies[0] as one, proxies[1] as two, proxies[2] as three:
                async with (
                    AsyncClient(one) as publisher,
                    AsyncClient(two) as consumer,
                    AsyncClient(three) as subscriber,
                ):
                    readers = [
                        asyncio.create_task(consumer.consume(queue, consume, concurrency=8)),
                        asyncio.create_task(subscriber.subscribe(stream, subscribe, point="p", start="earliest")),
                    ]
                    for first in range(0, total, 10):
                        await asyncio.gather(
                            *(publisher.publish(queue, n, key=str(n % 7)) for n in range(first, first + 10)),
                            *(publisher.publish(stream, n, key=str(n % 7)) for n in range(first, first + 10)),
                        )
                    async with asyncio.timeout(300):
                        while await left(direct) or len(acked) < total:  # the last ack's response may be lost, too
                            check(readers)
                            await asyncio.sleep(0.05)
                    for reader in readers:
                        reader.cancel()
                    await asyncio.gather(*readers, return_exceptions=True)
            assert all(proxy.cuts > 10 for proxy in proxies), [proxy.cuts for proxy in proxies]

    async def left(direct: AsyncClient) -> bool:
        point = await direct.call("GET", "/v1/streams/{name}/points/{point}", name=stream, point="p")
        counts = (await direct.call("GET", "/v1/channels/{name}", name=queue))["counts"]
        assert counts["dead"] == 0
        return bool(point["lag"] or counts["ready"] or counts["delayed"] or counts["inFlight"])

    asyncio.run(main())
    everything = [(str(n % 7), n) for n in range(total)]
    assert read == everything, "a subscription gets each message once, and in order"
    assert sorted(set(consumed), key=lambda message: message[1]) == everything
    assert len(acked) == total and not returned
    if mode == "fifo":
        for key in range(7):
            firsts = dict.fromkeys(payload for of, payload in consumed if of == str(key))
            assert list(firsts) == list(range(key, total, 7))


def test_the_broker_is_killed(broker: Broker, name: str) -> None:
    """Publishers and readers go on when it is back."""
    total = 2000
    consumed: list[int] = []
    read: list[int] = []

    async def consume(message: Message) -> None:
        consumed.append(message.payload)

    async def subscribe(message: Message) -> None:
        read.append(message.payload)

    async def main() -> None:
        async with AsyncClient(broker.url) as client:
            # Messages that a dead broker had delivered come again when their leases end.
            await client.declare(name + ".queue", policy={"lease": "1s"})
            await client.declare(name + ".stream", kind="stream")
            readers = [
                asyncio.create_task(client.consume(name + ".queue", consume)),
                asyncio.create_task(client.subscribe(name + ".stream", subscribe, point="p", start="earliest")),
            ]

            async def publish(n: int) -> None:
                await asyncio.sleep(n / total)
                await asyncio.gather(client.publish(name + ".queue", n), client.publish(name + ".stream", n))

            publishes = asyncio.gather(*(publish(n) for n in range(total)))
            await asyncio.sleep(0.5)
            await asyncio.to_thread(broker.kill)
            await asyncio.to_thread(broker.start)
            await publishes
            # A handled message whose ack died with the broker is delivered again, possibly after all others.
            async with asyncio.timeout(120):
                while len(read) < total or await unsettled(client):
                    check(readers)
                    await asyncio.sleep(0.05)
            for reader in readers:
                reader.cancel()
            await asyncio.gather(*readers, return_exceptions=True)

    async def unsettled(client: AsyncClient) -> bool:
        counts = (await client.call("GET", "/v1/channels/{name}", name=name + ".queue"))["counts"]
        assert counts["dead"] == 0
        return bool(counts["ready"] or counts["delayed"] or counts["inFlight"])

    asyncio.run(main())
    assert sorted(read) == sorted(set(consumed)) == list(range(total))
