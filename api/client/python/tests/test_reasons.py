"""The contract's scenarios for what a client says about failures. See test_contract.py."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path

import pytest
from conftest import Broker
from network import response
from test_contract import CLIENTS, Stage, eventually, together
from test_projections import ReadModel

import leat

SNOOZE_WARNING = "only for queues"


def assert_located(s: Stage, log: str) -> None:
    """Checks that a log has a stack with a line of the driver's handler."""
    frame = {"go": "driver/handlers.go:", "typescript": "driver.js:"}.get(s.client, "in fail\n")
    assert frame in log


def publish_bug(s: Stage) -> None:
    s.publish("odd" if s.client == "go" else "throw")  # Go's first odd failure is a panic


def a_failure_that_ends_a_subscription_has_a_stack(s: Stage) -> None:
    s.declare("stream")
    publish_bug(s)
    reader = s.start("subscribe", partitions=2, concurrency=2)
    assert reader.process.wait(60) != 0
    assert_located(s, reader.err.read_text())


def a_projector_explains_its_failures_and_stops_in_a_backoff(s: Stage) -> None:
    model = ReadModel(s, maxAttempts=2)
    publish_bug(s)
    s.publish("snooze", "snooze", gate=str(s.gate))
    runner = model.run(batches=True)
    eventually(lambda: len(model.parked()) == 3)
    log = runner.err.read_text()
    assert_located(s, log)
    assert "a batch failed" in log
    assert log.count(SNOOZE_WARNING) == 1

    s.call("PATCH", "streams/{name}/points/p", {"retry": {"baseDelay": "1h", "maxDelay": "1h"}})
    s.publish("throw")
    eventually(lambda: s.point().get("retrying"))
    runner.process.terminate()
    assert (runner.process.wait(60) == 0) == (s.client == "go"), "the other clients raise the last error"
    assert s.point()["next"] == 3


def a_snooze_that_ends_a_subscription_is_explained(s: Stage) -> None:
    s.declare("stream")
    s.publish("snooze", gate=str(s.gate))
    reader = s.start("subscribe")
    assert reader.process.wait(60) != 0
    assert reader.err.read_text().count(SNOOZE_WARNING) == 1


def a_stopping_worker_logs_an_ack_that_it_cannot_send(s: Stage) -> None:
    s.declare(lease="5m")
    s.publish("", until=str(s.gate), stubborn=True)
    network = s.network()
    worker = s.start("consume", url=network.url)
    worker.says(1, "begin", "id")
    network.respond = lambda _: response(503)
    network.cut()
    s.gate.touch()
    worker.says(1, "end", "id")
    worker.stop()
    assert worker.err.read_text().count("handled, but not settled") == 1

    successor = s.start("consume")
    successor.says(1, "end", "id")
    s.heal()
    successor.stop()
    assert "not settled" not in successor.err.read_text()


SCENARIOS = [
    a_failure_that_ends_a_subscription_has_a_stack,
    a_projector_explains_its_failures_and_stops_in_a_backoff,
    a_snooze_that_ends_a_subscription_is_explained,
    a_stopping_worker_logs_an_ack_that_it_cannot_send,
]


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_reasons(scenario: Callable[[Stage], None], broker: Broker, name: str, tmp_path: Path) -> None:
    together(scenario, [Stage(client, broker, name, tmp_path) for client in CLIENTS])


def test_a_failure_that_is_not_raised_is_logged(broker: Broker, name: str, caplog: pytest.LogCaptureFixture) -> None:
    both = asyncio.Barrier(2)

    async def fail(message: leat.Message) -> None:
        await both.wait()
        raise LookupError(message.key)

    async def read() -> None:
        async with leat.AsyncClient(broker.url) as client:
            await client.declare(name, kind="stream")
            for key in "ann", "bob":
                await client.publish(name, 1, key=key)
            await client.subscribe(name, fail, start="earliest", concurrency=2)

    with pytest.raises(LookupError) as raised:
        asyncio.run(read())
    logged = [str(record.exc_info[1]) for record in caplog.records if record.exc_info]
    assert sorted([str(raised.value), *logged]) == ["ann", "bob"]
