"""The last release's clients work with today's broker, and today's clients with that release's broker.

The scenarios use the drivers of test_contract.py, which .ci/released-drivers builds for the release. Defaults may differ
between the two brokers, so each scenario sets every policy that it relies on, and says where its point begins.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from conftest import LEAT, Broker
from test_contract import CLIENTS, DRIVERS, QUICK, Stage, eventually, together
from test_inbox_keys import drain, fan_out, queue, reject
from test_projections import ReadModel, nothing_in_the_buffer_overtakes_a_parked_message

RELEASED = LEAT.with_name("clients") / "released"
PYTHON = RELEASED / "source/api/client/python"
PYTHON_DRIVER: list[str | Path] = ["env", f"PYTHONPATH={PYTHON}", sys.executable, PYTHON / "tests/driver.py"]
RELEASED_DRIVERS: dict[str, list[str | Path]] = {
    "go": [RELEASED / "driver"],
    "python": [*PYTHON_DRIVER, "sync"],
    "asyncio": [*PYTHON_DRIVER, "async"],
    "typescript": ["node", RELEASED / "typescript/tests/driver.js"],
}
POINT = "streams/{name}/points/p"


def declare_effects(s: Stage) -> None:
    """Declares the stream to which the order "cause" publishes."""
    s.api.declare(s.channel + ".out", kind="stream", policy={"versioned": True})


def assert_causes(s: Stage, id: int) -> None:
    for way in "publish", "append", "transact":
        [effect] = s.api.load(s.channel + ".out", f"{way}-{id}").messages
        assert effect.caused_by == [id], way


def a_consumer_acks_snoozes_and_nacks(s: Stage) -> None:
    s.declare(mode="fifo", maxDeliveries=2, lease="5m", retry=QUICK, circuit={"enabled": False})
    declare_effects(s)
    snoozed, thrown, causing = s.publish("snooze", "nested", "cause", gate=str(s.gate))
    assert s.start("publish", messages=[{"kind": "text", "value": "hello"}]).process.wait(60) == 0
    worker = s.start("consume")
    assert worker.says(3, "begin", "attempt")[:3] == [1, 1, 1], "a snooze has used an attempt"
    s.gate.touch()
    [dead] = s.dead_letters()
    assert (dead["messageId"], dead["attempts"]) == (thrown, 2) and "no order 7" in dead["detail"]
    assert "the first cause" in s.api.call("GET", f"/v1/messages/{thrown}/history")["events"][-1]["data"]["stack"]
    assert worker.said("end", "id")[:2] == [snoozed, causing] and worker.said("end", "json")[2:] == ['"hello"']
    assert_causes(s, causing)
    worker.stop()


def a_subscriber_commits_and_continues(s: Stage) -> None:
    s.declare("stream")
    declare_effects(s)
    s.call("PUT", POINT, {"from": "earliest"})
    ids = s.publish("commit", "")
    manual = s.start("subscribe", manual=True)
    assert manual.says(2, "end", "id") == ids
    manual.stop()
    assert s.point()["next"] == 1
    [causing] = s.publish("cause")
    automatic = s.start("subscribe")
    assert automatic.says(2, "end", "id") == [ids[1], causing]
    eventually(lambda: s.point()["next"] == 3)
    assert_causes(s, causing)
    automatic.stop()


def a_group_reports_a_failure(s: Stage) -> None:
    s.declare("stream")
    s.api.declare(s.channel + ".parked")
    s.call("PUT", POINT, {"from": "earliest", "partitions": 2})
    s.call("PATCH", POINT, {"maxAttempts": 2, "retry": QUICK, "parkIn": s.channel + ".parked"})
    [other], [thrown, behind] = s.publish("", key="a"), s.publish("throw", "", key="b")
    member = s.start("subscribe", report=True)
    assert sorted(member.says(2, "end", "id")) == [other, behind]
    eventually(lambda: s.point()["lag"] == 0)
    [parked] = s.call("GET", "queues/{name}.parked/messages")["messages"]
    assert parked["originMessageId"] == thrown and "no order 7" in parked["headers"]["leat-parked"]["reason"]
    assert member.said("begin", "id").count(thrown) == 2
    member.stop()


def a_writer_appends_updates_and_meets_a_conflict(s: Stage) -> None:
    s.declare("stream", versioned=True)
    append: dict[str, Any] = {"method": "append", "key": "ann", "expected": 0, "events": [{"payload": 1}]}
    update = {"method": "update", "key": "ann", "events": [{"payload": 2}]}
    appended, updated, stale = s.start("keys", calls=[append, update, append]).says(3, "called", "seen")
    assert (appended["stored"], updated["events"], updated["stored"]) == ([1], [[1, 1, None]], [2])
    assert stale == {"error": "version_conflict"}


each_scenario = pytest.mark.parametrize(
    "scenario",
    [
        a_consumer_acks_snoozes_and_nacks,
        a_subscriber_commits_and_continues,
        a_group_reports_a_failure,
        a_writer_appends_updates_and_meets_a_conflict,
    ],
)


@pytest.fixture(scope="module")
def released_broker() -> Iterator[Broker]:
    with closing(Broker(RELEASED / "source/leat")) as broker:
        yield broker


@each_scenario
def test_released_clients(
    scenario: Callable[[Stage], None], broker: Broker, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for client, command in RELEASED_DRIVERS.items():
        monkeypatch.setitem(DRIVERS, client, command)
    together(scenario, [Stage(client, broker, name, tmp_path) for client in CLIENTS])


def test_released_clients_keep_held_keys(broker: Broker, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    test_released_clients(nothing_in_the_buffer_overtakes_a_parked_message, broker, name, tmp_path, monkeypatch)


@each_scenario
def test_released_broker(scenario: Callable[[Stage], None], released_broker: Broker, name: str, tmp_path: Path) -> None:
    together(scenario, [Stage(client, released_broker, name, tmp_path) for client in CLIENTS])


def test_an_inbox_is_shared_with_the_release(
    broker: Broker, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In a rolling deployment, each version gets a message whose effect the other has committed."""

    def scenario(s: Stage) -> None:
        model, errors = ReadModel(s), queue(s, "errors", maxDeliveries=1)
        billing = queue(s, "billing", deadLetterTo=errors.channel, deadLetterKeep=False)
        orders, versions = fan_out(s, billing), [s.client, "released-" + s.client]
        for effects, (first, second) in enumerate([versions, versions[::-1]], 1):
            orders.publish("apply")
            reject(billing)
            errors.client = first
            assert drain(errors, model) == effects
            assert errors.call("POST", "queues/{name}/dead-letters/recover", {"all": True})["recovered"] == 1
            errors.client = second
            assert drain(errors, model) == effects

    for client, command in RELEASED_DRIVERS.items():
        monkeypatch.setitem(DRIVERS, "released-" + client, command)
    together(scenario, [Stage(client, broker, name, tmp_path) for client in CLIENTS])
