"""A plain handler of a subscription gets its messages in runs. The contract holds in the middle of one, too."""

from __future__ import annotations

import asyncio
import contextvars
import math
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import pytest
from conftest import Broker
from network import Network
from opentelemetry import context, trace
from opentelemetry.sdk.trace import TracerProvider
from test_contract import QUICK, eventually

import leat
from leat import _subscription
from leat._signals import readers
from leat._threads import Threads

COUNT, MIDDLE = 20, 10
ALL, BEGUN = list(range(COUNT)), list(range(MIDDLE + 1))
Act = Callable[[leat.Message], Any]

every_way = pytest.mark.parametrize("options", [{}, {"report_failures": True}, {"concurrency": 4}], ids=str)


class Backlog:
    """A stream with the point p, and a reader whose handler does something special at the offset MIDDLE."""

    def __init__(self, client: leat.Client, url: str, name: str, log: pytest.LogCaptureFixture) -> None:
        self.client, self.url, self.name, self.log = client, url, name, log
        self.seen: list[leat.Message] = []
        self.jobs = 0
        """how often the event loop has given a thread something to do"""
        client.declare(name, kind="stream")

    def fill(self, count: int = COUNT, keys: int = 1) -> None:
        messages: Any = [{"payload": n, "routingKey": str(n % keys)} for n in range(count)]
        self.client.transact({"publish": [{"channel": self.name, "messages": messages}]})

    def read(self, act: Act, **options: Any) -> list[int]:
        """Reads up to the last message, and returns the offsets of all calls."""

        def handle(message: leat.Message) -> Any:
            self.seen.append(message)
            if len(self.seen) == MIDDLE + 1:
                assert self.jobs == 1, "the messages so far were not one run"
                return act(message)
            if message.offset == COUNT - 1:
                raise leat.Stop
            return None

        with leat.Client(self.url) as self.reader:
            self.reader.subscribe(self.name, handle, point="p", **options)
        return [message.offset for message in self.seen]

    def point(self, method: str = "GET", body: object = None, action: str = "") -> Any:
        return self.client.call(method, "/v1/streams/{name}/points/p" + action, body, name=self.name)

    def subscription(self) -> Any:
        """Returns the only one. It shows what the client has heard of, where the log does not."""
        [reader] = (reader for reader in readers.copy() if reader.parameters["name"] == self.name)
        return reader

    def await_log(self, text: str) -> None:
        eventually(lambda: text in self.log.text)


@pytest.fixture
def backlog(
    broker: Broker, name: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Backlog]:
    """Its runs have no time limit, so that one can outlast whatever the test does."""
    run = Threads.run

    def counted(threads: Threads, call: Callable[[], object]) -> object:
        stream.jobs += 1
        return run(threads, call)

    monkeypatch.setattr(_subscription, "RUN", math.inf)
    monkeypatch.setattr(Threads, "run", counted)
    with leat.Client(broker.url) as client:
        stream = Backlog(client, broker.url, name, caplog)
        yield stream


@every_way
def test_a_slow_handler_does_not_delay_the_commit_of_those_before(backlog: Backlog, options: dict[str, Any]) -> None:
    backlog.fill()
    assert backlog.read(lambda _: eventually(lambda: backlog.point()["next"] == MIDDLE), **options) == ALL
    assert (backlog.point()["next"], backlog.jobs) == (COUNT, 1)


def test_each_call_has_its_own_context_cause_and_trace(backlog: Backlog, name: str) -> None:
    tracer, user = TracerProvider().get_tracer("shop"), contextvars.ContextVar("user", default="nobody")
    contexts, expected, effects = list[contextvars.Context](), list[Any](), list[leat.Message]()

    def handle(message: leat.Message) -> None:
        assert user.get() == "caller" and not trace.get_current_span().is_recording()
        user.set("handler")
        span = tracer.start_span("bill")
        context.attach(trace.set_span_in_context(span))  # and never detached
        client.publish(name + ".effects", "own")
        expected.append(([message.id], trace.format_trace_id(span.get_span_context().trace_id)))
        contexts.append(contextvars.copy_context())
        if message.offset == 2:
            contexts[1].run(client.publish, name + ".effects", "late")  # its handler has returned
            expected.append(([], expected[1][1]))
            raise leat.Stop

    def collect(effect: leat.Message) -> None:
        effects.append(effect)
        if effect.payload == "late":
            raise leat.Stop

    client = backlog.client
    backlog.fill()
    client.declare(name + ".effects", kind="stream")
    user.set("caller")
    client.subscribe(name, handle, point="p")
    assert backlog.jobs == 1
    client.subscribe(name + ".effects", collect, start="earliest")
    assert [(effect.caused_by, effect.headers["traceparent"].split("-")[1]) for effect in effects] == expected


@every_way
def test_an_awaitable_result_is_awaited_before_the_next_message(backlog: Backlog, options: dict[str, Any]) -> None:
    async def later(message: leat.Message) -> None:
        async with leat.AsyncClient(backlog.url) as client:
            effect = await client.publish(backlog.name + ".effects", 1)
            stored = await client.call("GET", "/v1/messages/{id}", id=effect["messageId"])
        observed.append((stored["causedBy"] == [message.id], len(backlog.seen)))

    observed: list[object] = []
    backlog.fill()
    backlog.client.declare(backlog.name + ".effects")
    assert backlog.read(later, **options) == ALL and observed == [(True, MIDDLE + 1)]


@every_way
@pytest.mark.parametrize("how", ["Stop", "close"])
def test_a_stop_commits_what_was_handled(backlog: Backlog, options: dict[str, Any], how: str) -> None:
    def stop(_: leat.Message) -> None:
        if how == "Stop":
            raise leat.Stop
        subscription = backlog.subscription()
        threading.Thread(target=backlog.reader.close).start()
        eventually(subscription.is_ending)

    backlog.fill()
    assert (backlog.read(stop, **options), backlog.point()["next"]) == (BEGUN, MIDDLE + 1)


@pytest.mark.parametrize("concurrency", [1, 4])
def test_a_failure_leaves_the_point_at_its_message(backlog: Backlog, concurrency: int) -> None:
    backlog.fill()
    with pytest.raises(ZeroDivisionError):
        backlog.read(lambda _: 1 / 0, concurrency=concurrency)
    assert (len(backlog.seen), backlog.point()["next"]) == (MIDDLE + 1, MIDDLE)


@pytest.mark.parametrize("attempts", [1, 2])
def test_the_failure_policy_applies_to_the_message_that_failed(backlog: Backlog, name: str, attempts: int) -> None:
    backlog.fill()
    backlog.client.declare(name + ".parked")
    backlog.point("PUT", {})
    backlog.point("PATCH", {"maxAttempts": attempts, "parkIn": name + ".parked", "retry": QUICK})
    assert backlog.read(lambda _: 1 / 0, report_failures=True) == sorted(ALL + [MIDDLE] * (attempts - 1))
    parked = backlog.client.call("POST", "/v1/queues/{name}/poll", {}, name=name + ".parked")["deliveries"]
    assert [delivery["payload"] for delivery in parked] == ([MIDDLE] if attempts == 1 else [])


@pytest.mark.parametrize("partitions", [1, 2])
def test_the_rest_of_a_run_does_not_overtake_a_held_key(backlog: Backlog, name: str, partitions: int) -> None:
    seen, held = list[int](), ALL[MIDDLE::4]

    def handle(message: leat.Message) -> None:
        seen.append(message.offset)
        if message.offset == MIDDLE:
            raise ValueError("poison")

    backlog.fill(keys=4)
    backlog.client.declare(name + ".parked", mode="fifo")
    backlog.point("PUT", {"partitions": partitions})
    backlog.point("PATCH", {"maxAttempts": 1, "parkIn": name + ".parked"})
    with ThreadPoolExecutor(1) as reading, leat.Client(backlog.url) as client:
        reading.submit(client.subscribe, name, handle, point="p", report_failures=True)
        eventually(lambda: backlog.point()["lag"] == 0)
    assert seen.count(MIDDLE) == 1 and set(seen) == set(ALL) - set(held[1:])
    assert partitions > 1 or seen == sorted(set(seen))  # as after a skip, other partitions may repeat uncommitted work
    parked = backlog.client.call("POST", "/v1/queues/{name}/poll", {"max": 10}, name=name + ".parked")["deliveries"]
    assert [delivery["payload"] for delivery in parked] == held


@every_way
def test_a_pause_ends_a_run_and_an_erasure_reaches_its_rest(backlog: Backlog, options: dict[str, Any]) -> None:
    def pause(message: leat.Message) -> None:
        backlog.point("PATCH", {"paused": "under repair"})
        backlog.await_log("under repair")
        repairs.append(operator.submit(repair, message.id + 1))

    def repair(id: int) -> int:
        try:
            eventually(lambda: backlog.point()["next"] > MIDDLE)
            backlog.client.call("POST", "/v1/erase", {"messageIds": [id]})
            return len(backlog.seen)
        finally:
            backlog.point("PATCH", {"paused": ""})

    repairs: list[Any] = []
    backlog.fill()
    with ThreadPoolExecutor(1) as operator:
        assert backlog.read(pause, **options) == ALL
    assert repairs[0].result() == MIDDLE + 1
    assert [message.offset for message in backlog.seen if "leat-erased" in message.headers] == [MIDDLE + 1]


@every_way
def test_a_reset_discards_the_rest_of_a_run(backlog: Backlog, options: dict[str, Any]) -> None:
    def reset(_: leat.Message) -> None:
        backlog.point("POST", {"from": "5"}, "/reset")
        backlog.await_log("connecting again")

    backlog.fill()
    assert (backlog.read(reset, **options), backlog.point()["next"]) == (BEGUN + ALL[5:], COUNT)


def test_a_failure_right_after_a_reset_is_retried(backlog: Backlog, name: str) -> None:
    """A run from before the reset would take it for the failure of a message that no longer counts."""
    seen: list[int] = []

    def handle(message: leat.Message) -> None:
        seen.append(message.offset)
        if seen == [0]:
            backlog.point("POST", {"from": str(COUNT - 1)}, "/reset")
            eventually(lambda: len(backlog.subscription().waiting()) == 1)
        elif len(seen) == 2:
            backlog.fill(1)
            raise ValueError("only once")
        else:
            raise leat.Stop

    backlog.fill()
    backlog.point("PUT", {})
    backlog.point("PATCH", {"retry": QUICK})
    backlog.client.subscribe(name, handle, point="p", report_failures=True)
    assert seen == [0, COUNT - 1, COUNT - 1]


@every_way
def test_a_reconnect_repeats_nothing_of_a_run(backlog: Backlog, broker: Broker, options: dict[str, Any]) -> None:
    def cut(_: leat.Message) -> None:
        network.subscribed.clear()
        network.cut()
        assert network.subscribed.wait(60)

    backlog.fill()
    with closing(Network(broker.port)) as network:
        backlog.url = network.url
        assert (backlog.read(cut, **options), backlog.point()["next"]) == (ALL, COUNT)


def test_a_handover_waits_for_the_running_handler_and_repeats_nothing(backlog: Backlog, name: str) -> None:
    """The first member keeps one of the two partitions."""
    calls: list[tuple[str, leat.Message]] = []

    def first(message: leat.Message) -> None:
        if message.offset == MIDDLE:
            subscription = backlog.subscription()
            members.submit(second.subscribe, name, lambda message: calls.append(("second", message)), point="p")
            eventually(lambda: subscription.leaving or len(subscription.progress) == 1)
        calls.append(("first", message))

    backlog.fill(keys=4)
    backlog.point("PUT", {"partitions": 2})
    with ThreadPoolExecutor(2) as members, leat.Client(backlog.url) as second, leat.Client(backlog.url) as client:
        members.submit(client.subscribe, name, first, point="p")
        eventually(lambda: backlog.point()["lag"] == 0)
    assert sorted(message.offset for _, message in calls) == ALL
    for key in "0123":
        assert [message.offset for _, message in calls if message.key == key] == ALL[int(key) :: 4]
    later = {(member, message.fields["lease"]) for member, message in calls if message.offset > MIDDLE}
    assert sorted(member for member, _ in later) == ["first", "second"]


def test_a_blocked_event_loop_ends_a_run(broker: Broker, name: str, caplog: pytest.LogCaptureFixture) -> None:
    """Such a loop would not hear of a pause."""
    seen, begun, blocked = list[int](), asyncio.Event(), threading.Event()

    async def main() -> None:
        def handle(message: leat.Message) -> None:
            seen.append(message.offset)
            loop.call_soon_threadsafe(begun.set)
            blocked.wait(60)
            time.sleep(_subscription.RUN)

        loop = asyncio.get_running_loop()
        async with leat.AsyncClient(broker.url) as client:
            reading = asyncio.create_task(client.subscribe(name, handle, start="earliest"))
            await begun.wait()
            blocked.set()
            time.sleep(0.1)
            reading.cancel()
            await asyncio.wait({reading})

    with leat.Client(broker.url) as client:
        Backlog(client, broker.url, name, caplog).fill()
    asyncio.run(main())
    assert seen == [0]


def test_no_message_waits_behind_a_slow_handler_of_another_key(backlog: Backlog, name: str) -> None:
    seen: list[int] = []

    def handle(message: leat.Message) -> None:
        seen.append(message.offset)
        if message.offset == MIDDLE:
            eventually(lambda: len(seen) == COUNT)
            raise leat.Stop

    backlog.fill(keys=COUNT)
    backlog.client.subscribe(name, handle, point="p", concurrency=2)
    assert (sorted(seen), backlog.point()["next"]) == (ALL, COUNT)


def test_a_stop_ends_the_runs_of_other_threads_at_once(backlog: Backlog, name: str) -> None:
    seen, all_three = list[int](), threading.Barrier(3, timeout=60)

    def block_loop() -> None:
        all_three.wait()
        time.sleep(0.2)

    def handle(message: leat.Message) -> None:
        seen.append(message.offset)
        subscription = backlog.subscription()
        if message.offset == 0:
            eventually(lambda: len(seen) == 2)
            subscription.loop.call_soon_threadsafe(block_loop)
            all_three.wait()
            raise leat.Stop
        if message.offset == 1:
            all_three.wait()
            eventually(lambda: subscription.threads.unfinished == 1)

    backlog.fill(keys=COUNT)
    backlog.client.subscribe(name, handle, point="p", concurrency=2)
    assert (sorted(seen), backlog.point()["next"]) == ([0, 1], 2)


@pytest.mark.parametrize("keys", [3, 1000])
def test_concurrent_runs_keep_each_key_in_order(backlog: Backlog, name: str, keys: int) -> None:
    """Threads change as often as they can. With a key for each message, a stop leaves nothing to be repeated either."""
    count, seen, busy = 1000, list[int](), set[str]()

    def handle(message: leat.Message) -> None:
        assert message.key not in busy
        busy.add(message.key)
        time.sleep(0)
        seen.append(message.offset)
        busy.remove(message.key)
        if len(seen) == count or (keys == count and message.offset % 200 == 100):
            raise leat.Stop

    backlog.fill(count, keys)
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        while len(seen) < count:
            backlog.client.subscribe(name, handle, point="p", concurrency=4)
            assert backlog.point()["next"] == len(seen)
    finally:
        sys.setswitchinterval(interval)
    assert sorted(seen, key=lambda offset: offset % keys) == sorted(range(count), key=lambda offset: offset % keys)
