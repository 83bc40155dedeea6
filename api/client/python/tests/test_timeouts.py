"""Calls that give up, and what they say about their outcome."""

from __future__ import annotations

import asyncio
import json
import socket
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import pytest
from conftest import Broker
from test_requests import Gate, Stub, serving, until, waiting

import leat
from leat._blocking import at_most
from leat._http import Request, Response
from leat._pool import Connection

Call = Callable[[Any, Any], Any]
"""takes a client and a timeout"""
Run = Callable[[str, Call, Any], Any]

SHORT = 0.05
WRITES: dict[str, Call] = {
    "publish": lambda client, timeout: client.publish("q", 1, timeout=timeout),
    "publish once": lambda client, timeout: client.publish("q", 1, dedup_id="", timeout=timeout),
    "replace": lambda client, timeout: client.replace("q", 1, key="k", timeout=timeout),
    "append": lambda client, timeout: client.append("s", "k", 1, expected_version=0, timeout=timeout),
    "update": lambda client, timeout: client.update("s", "k", lambda _: [1], timeout=timeout),
    "transact": lambda client, timeout: client.transact({"publish": []}, timeout=timeout),
}


@pytest.fixture(params=[leat.Client, leat.AsyncClient])
def run(request: pytest.FixtureRequest) -> Run:
    """Makes one call with a new client of each kind, and returns its result or its Error."""

    async def in_loop(url: str, call: Call, timeout: Any) -> Any:
        # The client's close must not wait the 45 s for a request that was given up.
        async with asyncio.timeout(30), leat.AsyncClient(url) as client:
            return await call(client, timeout)

    def run(url: str, call: Call, timeout: Any) -> Any:
        try:
            if request.param is leat.AsyncClient:
                return asyncio.run(in_loop(url, call, timeout))
            with leat.Client(url) as client:
                return call(client, timeout)
        except leat.Error as error:
            return error

    return run


def reaching(point: Callable[[], object], attempt: Callable[[float], Any]) -> Any:
    """Returns the result of the shortest timeout within which this machine gets a call to a point."""
    for doublings in range(9):
        result = attempt(SHORT * 2**doublings)
        if point():
            return result
    raise AssertionError(result)


class Silent:
    """A broker whose keys have one event. It never responds to a post to the paths that have silent_at."""

    def __init__(self) -> None:
        self.url = self.silent_at = ""
        self.ignored: list[bytes] = []
        self.over = threading.Event()

    def __call__(self, request: Stub) -> Any:
        if request.command == "POST" and self.silent_at in request.path:
            self.ignored.append(request.body)
            self.over.wait()
            return None
        event = {"messageId": 1, "offset": 0, "version": 1, "routingKey": "k", "payload": 1, "headers": {}}
        return 200, {}, json.dumps({"version": 1, "first": 1, "messages": [event]}, separators=(",", ":")).encode()


@pytest.fixture
def silent() -> Iterator[Silent]:
    broker = Silent()
    with serving(broker) as broker.url:
        yield broker
        broker.over.set()


@pytest.mark.parametrize("write", WRITES)
def test_a_write_without_a_response_may_be_stored(run: Run, silent: Silent, write: str) -> None:
    error = reaching(lambda: silent.ignored, lambda timeout: run(silent.url, WRITES[write], timeout))
    assert (error.code, error.uncertain, error.retryable) == ("timeout", True, False)
    assert "may be stored" in error.detail
    with pytest.raises(ValueError, match="timeout"):
        run(silent.url, WRITES[write], 0)


def test_a_publish_to_a_broker_that_is_down_is_not_stored(
    run: Run, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("leat._publisher.pauses", lambda **_: iter([3600, 3600]))
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{refusing.getsockname()[1]}"
        error = reaching(lambda: "trying again" in caplog.text, lambda timeout: run(url, WRITES["publish"], timeout))
    assert (error.code, error.uncertain, error.retryable) == ("timeout", False, True)
    assert "nothing was stored (last error: unreachable" in error.detail


def test_a_load_that_trickles_ends_and_has_stored_nothing(run: Run) -> None:
    def trickle(request: Stub) -> None:
        with suppress(OSError):
            request.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 6000\r\n\r\n")
            for _ in range(6000):
                request.wfile.write(b" ")
                time.sleep(0.005)

    with serving(trickle) as url:
        for call in WRITES["update"], lambda client, timeout: client.load("s", "k", timeout=timeout):
            error = run(url, call, SHORT)
            assert (error.code, error.uncertain, error.retryable) == ("timeout", False, True)


def test_a_wait_for_a_point_gives_up_on_a_frozen_broker(run: Run) -> None:
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        url = f"http://127.0.0.1:{frozen.getsockname()[1]}"
        error = run(url, lambda client, timeout: client.wait_for_point("s", "p", 0, timeout=timeout), SHORT)
    assert (error.code, error.uncertain, error.retryable) == ("timeout", False, True)
    assert "stored" not in error.detail


def test_an_update_appends_no_late_decision(run: Run, silent: Silent) -> None:
    decided = threading.Event()

    def update(client: Any, timeout: float) -> Any:
        async def decide(_: leat.History) -> list[int]:
            decided.set()
            threading.Event().wait(timeout)  # blocks the event loop too
            return [1]

        return client.update("s", "k", decide, timeout=timeout)

    error = reaching(decided.is_set, lambda timeout: run(silent.url, update, timeout))
    assert (error.code, error.uncertain, silent.ignored) == ("timeout", False, [])


def test_an_update_succeeds_if_only_its_snapshot_is_late(run: Run, silent: Silent) -> None:
    def update(client: Any, timeout: float) -> Any:
        snapshots = leat.Snapshots("snapshots", fold=lambda *_: 1, every=1)
        return client.update("s", "k", lambda _: [1], snapshots=snapshots, timeout=timeout)

    silent.silent_at = "snapshots"
    assert reaching(lambda: silent.ignored, lambda timeout: run(silent.url, update, timeout))[0]["messageId"] == 1


def test_a_timeout_that_is_not_reached_changes_nothing(run: Run, broker: Broker, name: str) -> None:
    def decide(_: leat.History) -> list[int]:
        raise TimeoutError("the application's own")

    with leat.Client(broker.url) as admin:
        admin.declare(name, kind="stream", policy={"versioned": True})
    large = "x" * 200_000
    run(broker.url, lambda client, timeout: client.publish(name, large, key="k", timeout=timeout), "1m")
    history = run(broker.url, lambda client, timeout: client.load(name, "k", timeout=timeout), "1m")
    assert history.messages[0].payload == large
    with pytest.raises(TimeoutError, match="own"):
        run(broker.url, lambda client, timeout: client.update(name, "k", decide, timeout=timeout), "1m")


def test_a_task_that_gives_up_spares_its_batch_and_is_not_sent_later() -> None:
    async def main(url: str) -> None:
        async with leat.AsyncClient(url) as client:
            patient = asyncio.create_task(client.publish("q", 2, dedup_id=""))
            with pytest.raises(leat.Error, match="may be stored"):
                await client.publish("q", 1, timeout=SHORT)
            with pytest.raises(leat.Error, match="nothing was stored"):
                await client.publish("q", 3, timeout=SHORT)
            gate.passes.release(2)
            await patient
            await client.publish("q", 4)

    gate = Gate()
    with serving(gate) as url:
        asyncio.run(main(url))
    assert gate.batches == [[1, 2], [4]]


def test_a_thread_that_gives_up_is_not_sent_later_and_holds_up_none_without_a_timeout() -> None:
    gate = Gate()
    with serving(gate) as url, leat.Client(url) as client, ThreadPoolExecutor(4) as threads:
        published = [threads.submit(client.publish, "q", 1, timeout="1h")]
        until(lambda: gate.batches)
        assert "nothing was stored" in str(threads.submit(client.publish, "q", 2, timeout=SHORT).exception())
        published.append(threads.submit(client.publish, "q", 3))
        published.append(threads.submit(client.publish, "q", 4, timeout="1h"))
        until(lambda: waiting(client) == 3)
        gate.passes.release(3)
        assert [each.result()["messageId"] for each in published] == [1, 3, 4]
    assert sorted(gate.batches) == [[1], [3], [4]]


def test_a_shared_request_lasts_until_the_latest_deadline_of_its_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    def exchange(connection: Connection, request: Request) -> Response:
        hours_left.append(round((request.deadline - time.monotonic()) / 3600))
        return original(connection, request)

    hours_left: list[int] = []
    gate, original = Gate(), Connection.exchange
    monkeypatch.setattr(Connection, "exchange", exchange)
    timeouts = ["2h"] * 15 + ["3h"] + ["2h"] * 15
    with serving(gate) as url, leat.Client(url) as client, ThreadPoolExecutor(32) as threads:
        published = [threads.submit(client.publish, "q", 1, timeout="1h")]
        until(lambda: gate.batches)
        published += [threads.submit(client.publish, "q", 1, dedup_id="", timeout=timeout) for timeout in timeouts]
        until(lambda: waiting(client) == 32)
        gate.passes.release(32)
        assert [each.result()["messageId"] for each in published] == [1] * 32
    assert hours_left == [1, 3]


def test_a_thread_does_not_wait_for_the_blocked_key_of_one_with_a_later_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    def respond(request: Stub) -> Any:
        [message] = json.loads(request.body)["messages"]
        blocked = message["routingKey"] == "held" and not pausing.is_set()
        result = {"error": {"code": "busy", "detail": "locked"}} if blocked else {"messageId": message["payload"]}
        return 200, {}, json.dumps({"messages": [result]}).encode()

    def note_pause(seconds: float) -> float:
        if seconds > 3000:
            pausing.set()  # the thread holds the publisher's lock until it waits
        return at_most(seconds)

    pausing = threading.Event()
    monkeypatch.setattr("leat._publisher.pauses", lambda **_: iter([3600]))
    monkeypatch.setattr("leat._blocking.at_most", note_pause)
    with serving(respond) as url, leat.Client(url) as client, ThreadPoolExecutor(2) as threads:
        held = threads.submit(client.publish, "q", 1, key="held", timeout="2m")
        assert pausing.wait(60)
        failure = threads.submit(client.publish, "q", 2, key="free", timeout="30s").exception()
        [publisher] = client._current().shared.values()
        with publisher.changed:  # end the pause
            publisher.resume_at = 0
            publisher.changed.notify_all()
        assert (failure, held.result()["messageId"]) == (None, 1)
