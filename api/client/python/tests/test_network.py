"""The contract's scenarios for a network that fails while handlers are running. See test_contract.py."""

from __future__ import annotations

from collections.abc import Callable
from itertools import count
from pathlib import Path

import psycopg
import pytest
from conftest import Broker
from network import Network
from test_contract import CLIENTS, FAULTS, QUICK, Stage, eventually, together

KEYS = "abc"


def unreliable(s: Stage) -> Network:
    return s.network(f"{FAULTS}/{s.client}", cuts=10 if FAULTS else 3, anywhere=True)


def publish_until_the_last_cut(s: Stage, network: Network, handled: Callable[[], object]) -> list[list[int]]:
    """Returns the ids of each key."""
    published: list[list[int]] = [[] for _ in KEYS]
    while not published[0] or network.faults["cut"] < network.cuts:
        for key, ids in zip(KEYS, published, strict=True):
            ids += s.publish("", "slow", "", key=key)
        eventually(handled)
    return published


def cuts_keep_the_order_of_a_queue(s: Stage) -> None:
    s.declare(mode="fifo", maxDeliveries=100)
    network = unreliable(s)
    worker = s.start("consume", concurrency=2, url=network.url)
    for ids in publish_until_the_last_cut(s, network, s.drained):
        assert [id for id in dict.fromkeys(worker.said("end", "id")) if id in ids] == ids
    assert not s.dead_letters()


def cuts_keep_the_order_of_a_stream(s: Stage, partitions: int | None = None) -> None:
    s.declare("stream")
    group = {"partitions": partitions} if partitions else {}
    s.call("PUT", "streams/{name}/points/p", {"from": "earliest", **group})
    network = unreliable(s)
    reader = s.start("subscribe", concurrency=2, url=network.url, **group)
    for ids in publish_until_the_last_cut(s, network, lambda: s.point()["lag"] == 0):
        assert [id for id in dict.fromkeys(reader.said("end", "id")) if id in ids] == ids


def cuts_keep_the_order_of_a_group(s: Stage) -> None:
    cuts_keep_the_order_of_a_stream(s, partitions=2)


def nothing_begins_after_its_lease_on_a_silent_link(s: Stage) -> None:
    s.declare(lease="3s")
    first, prefetched = s.publish("", "", until=str(s.gate))
    network = s.network()
    worker = s.start("consume", url=network.url)
    worker.says(1, "begin", "id")
    network.open.clear()
    eventually(lambda: not s.call("GET", "channels/{name}")["counts"]["inFlight"])
    s.gate.touch()
    assert worker.says(1, "end", "id") == [first]
    network.open.set()
    assert not s.dead_letters() and worker.said("begin", "id").count(prefetched) == 1


def a_lost_failure_report_counts_once(s: Stage) -> None:
    s.declare("stream")
    s.call("PUT", "streams/{name}/points/p", {"from": "earliest"})
    s.call("PATCH", "streams/{name}/points/p", {"maxAttempts": 3, "retry": QUICK})
    s.publish("throw")
    network, reports = s.network(), count()
    network.loses_response = lambda request: b"/fail " in request and next(reports) % 2 == 0
    reader = s.start("subscribe", report=True, url=network.url)
    assert reader.process.wait(60) != 0 and len(reader.said("begin", "id")) == 3


def a_publish_outlasts_a_lost_response(s: Stage) -> None:
    s.declare(mode="fifo")
    network, requests = s.network(), count()
    network.loses_response = lambda request: b"/messages" in request and next(requests) % 2 == 0
    messages = [{"kind": "integer", "value": str(n), "key": "k"} for n in range(3)]
    assert sorted(s.start("publish", messages=messages, url=network.url).says(3, "stored", "n")) == [0, 1, 2]
    assert [message["payload"] for message in s.call("GET", "queues/{name}/messages")["messages"]] == [0, 1, 2]


def a_conflict_is_certain_after_lost_responses(s: Stage) -> None:
    s.declare("stream", versioned=True)
    network, requests = s.network(), count()
    network.loses_response = lambda _: next(requests) % 4 < 3  # lose 3 of 4: HTTP libraries may retry a GET
    stale = {"method": "append", "key": "ann", "expected": 1, "events": [{"payload": 1}]}
    assert s.start("keys", calls=[stale], url=network.url).says(1, "called", "seen") == [{"error": "version_conflict"}]


def a_handover_outlasts_the_new_member(s: Stage) -> None:
    def successors() -> int:
        asked = """select from leat.point_cursors p join leat.channels c on c.id = p.channel_id
            where c.name = %s and (p.successor).joined > 0"""
        return database.execute(asked, [s.channel]).rowcount

    s.declare("stream")
    ids = [id for key in "abab" for id in s.publish("", key=key, until=str(s.gate))]
    old = s.start("subscribe", partitions=2, concurrency=2)
    old.says(1, "begin", "id")
    new = s.start("subscribe", partitions=2)
    with psycopg.connect(s.database, autocommit=True) as database:
        eventually(lambda: successors() or new.said("begin", "id"))
        new.process.kill()
        eventually(lambda: not successors())
    s.gate.touch()
    eventually(lambda: s.point()["lag"] == 0)
    assert sorted(old.said("end", "id")) == ids


def a_dead_connection_is_replaced(s: Stage) -> None:
    s.declare(lease="3s")
    stream = s.channel + ".stream"
    s.api.declare(stream, kind="stream")
    network = s.network()
    readers = {
        s.channel: s.start("consume", url=network.url),
        stream: s.start("subscribe", url=network.url, channel=stream),
    }
    for channel, reader in readers.items():
        s.api.publish(channel, 1, key="before")
        reader.says(1, "end", "id")
    eventually(s.drained)
    network.forget()
    for channel in readers:
        s.api.publish(channel, 2, key="after")
    eventually(lambda: all("after" in reader.said("end", "key") for reader in readers.values()), seconds=120)
    assert not s.dead_letters()


SCENARIOS = [
    cuts_keep_the_order_of_a_queue,
    cuts_keep_the_order_of_a_stream,
    cuts_keep_the_order_of_a_group,
    nothing_begins_after_its_lease_on_a_silent_link,
    a_lost_failure_report_counts_once,
    a_publish_outlasts_a_lost_response,
    a_conflict_is_certain_after_lost_responses,
    a_handover_outlasts_the_new_member,
    pytest.param(a_dead_connection_is_replaced, marks=pytest.mark.skipif(not FAULTS, reason="clients wait for 45 s")),
]


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_network(scenario: Callable[[Stage], None], broker: Broker, name: str, tmp_path: Path) -> None:
    together(scenario, [Stage(client, broker, name, tmp_path) for client in CLIENTS])
