"""Once a reader is told to stop or pause, no handler begins, and only what was handled is acked or committed."""

from __future__ import annotations

import asyncio
import signal
import time
from collections.abc import Callable, Coroutine, Iterator
from typing import Any

import psycopg
import pytest
from conftest import Broker

import leat

Read = Callable[[Any], Any]
"""takes a client of either kind, and calls one of its readers"""


class CutOff:
    """Runs a reader of the numbers 0 to 9, whose handler ends it at 2."""

    def __init__(self, admin: leat.Client, url: str, channel: str, how: str) -> None:
        self.admin, self.url, self.channel, self.how = admin, url, channel, how
        self.handled: list[int] = []
        self.end: Callable[[], object] = lambda: signal.raise_signal(signal.SIGTERM)

    def fill(self, kind: Any) -> None:
        self.admin.declare(self.channel, kind=kind)
        messages: Any = [{"payload": n, "routingKey": str(n)} for n in range(10)]
        self.admin.transact({"publish": [{"channel": self.channel, "messages": messages}]})

    async def handle(self, message: leat.Message) -> None:
        self.handled.append(message.payload)
        if message.payload == 2:
            self.end()

    def run(self, read: Read) -> None:
        if self.how == "close":
            with leat.Client(self.url) as client:
                self.end = client.close
                read(client)
        else:
            asyncio.run(self.run_in_task(read))

    async def run_in_task(self, read: Callable[[leat.AsyncClient], Coroutine[Any, Any, None]]) -> None:
        async with asyncio.timeout(60), leat.AsyncClient(self.url) as client:
            task = asyncio.create_task(read(client))
            if self.how == "cancel":
                self.end = task.cancel
            await asyncio.wait({task})
            assert task.cancelled() if self.how == "cancel" else task.result() is None

    def next_offset(self) -> Any:
        return self.admin.call("GET", "/v1/streams/{name}/points/p", name=self.channel)["next"]


@pytest.fixture(params=["cancel", "SIGTERM", "close"])
def cut_off(request: pytest.FixtureRequest, broker: Broker, name: str) -> Iterator[CutOff]:
    with leat.Client(broker.url) as admin:
        yield CutOff(admin, broker.url, name, request.param)


def test_a_consumer_releases_what_it_has_not_begun(cut_off: CutOff, name: str) -> None:
    attempts: dict[int, int] = {}

    def note(message: leat.Message) -> None:
        attempts[message.payload] = message.attempt
        if len(attempts) == 7:
            raise leat.Stop

    cut_off.fill("queue")
    cut_off.run(lambda client: client.consume(name, cut_off.handle, concurrency=8))
    assert cut_off.handled == [0, 1, 2]
    cut_off.admin.consume(name, note)
    assert attempts == dict.fromkeys(range(3, 10), 1)


def test_no_handler_begins_after_one_has_blocked_the_loop_during_a_pause(broker: Broker, name: str) -> None:
    handled: list[int] = []

    async def pause(message: leat.Message) -> None:
        handled.append(message.payload)
        admin.call("PATCH", "/v1/channels/{name}", {"policy": {"paused": "under repair"}}, name=name)
        time.sleep(1.5)  # the notice arrives meanwhile

    async def main() -> None:
        async with asyncio.timeout(60), leat.AsyncClient(broker.url) as client:
            consuming = asyncio.create_task(client.consume(name, pause, concurrency=4))
            while not handled or (await client.call("GET", "/v1/channels/{name}", name=name))["counts"]["inFlight"]:
                await asyncio.sleep(0.01)
            consuming.cancel()
            await asyncio.wait({consuming})

    with leat.Client(broker.url) as admin:
        CutOff(admin, broker.url, name, "cancel").fill("queue")
        asyncio.run(main())
    assert handled == [0]


def test_a_subscription_commits_only_what_it_has_handled(cut_off: CutOff, name: str) -> None:
    cut_off.fill("stream")
    cut_off.run(lambda client: client.subscribe(name, cut_off.handle, point="p", start="earliest", concurrency=8))
    assert (cut_off.handled, cut_off.next_offset()) == ([0, 1, 2], 3)


def test_the_retries_of_a_failed_batch_end(cut_off: CutOff, name: str) -> None:
    async def handle(batch: list[leat.Message]) -> None:
        [message] = batch  # fails for a larger batch
        await cut_off.handle(message)

    cut_off.fill("stream")
    cut_off.run(lambda client: client.subscribe_batches(name, handle, point="p", start="earliest", report_failures=True))
    assert (cut_off.handled, cut_off.next_offset()) == ([0, 1, 2], 3)


def test_a_projector_commits_its_transaction_early(cut_off: CutOff, name: str) -> None:
    database = cut_off.admin.call("GET", "/v1/status")["databaseUrl"]

    async def apply(_: object, message: leat.Message) -> None:
        await cut_off.handle(message)
        if message.payload == 9:
            raise leat.Stop

    def project(client: Any) -> Any:
        return client.project(
            name, "p", apply, connect=lambda: psycopg.AsyncConnection.connect(database), table="public.cut_off_offsets"
        )

    cut_off.fill("stream")
    cut_off.run(project)
    assert (cut_off.handled, cut_off.next_offset()) == ([0, 1, 2], 3)
    project(cut_off.admin)
    assert cut_off.handled == list(range(10))
