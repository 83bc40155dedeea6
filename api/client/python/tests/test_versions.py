from __future__ import annotations

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from enum import Enum
from typing import Any

import pytest
from conftest import Broker
from test_event_sourcing import Forward, proxy

import leat


def test_competing_updates_do_not_overdraw(broker: Broker, name: str) -> None:
    def withdraw(history: leat.History) -> list[int]:
        return [-400] if sum(m.payload for m in history.messages) >= 400 else []

    with leat.Client(broker.url) as client:
        client.declare(name, kind="stream", policy={"versioned": True})
        for _ in range(2):
            client.append(name, "..", *[1] * 1001, expected_version=0, dedup_id="opening")
        with ThreadPoolExecutor(4) as threads:
            assert sum(threads.map(lambda _: len(client.update(name, "..", withdraw)), range(4))) == 2
        history = client.load(name, "..")
        assert (history.first, history.version, len(history.messages)) == (1, 1003, 1003)
        with pytest.raises(leat.Error, match="version_conflict"):
            client.append(name, "other", b"x", expected_version=0, expected_versions={"..": 1001})

        client.call("PUT", "/v1/streams/{name}/points/p", {"from": "earliest"}, name=name)
        assert client.fail_point(name, "p", 0, "not yet") == "retry"
        for duplicate in False, True:
            assert client.transact({"commit": [{"stream": name, "point": "p", "offset": 0}]})["duplicate"] == duplicate
        assert client.wait_for_point(name, "p", 0)["next"] == 1


def test_keys_and_payloads_that_are_easy_to_mistake(broker: Broker, name: str) -> None:
    class Account(Enum):
        ANN = "ann"

    missing: Any = None
    ann: Any = Account.ANN
    with leat.Client(broker.url) as client:
        client.declare(name, kind="stream", policy={"versioned": True})
        with pytest.raises(TypeError, match="key must be"):
            client.update(name, missing, lambda _: [1])
        for key in ann, "":
            assert [client.update(name, key, lambda _: [[1, 2]])[0]["version"] for _ in range(2)] == [1, 2]
        client.append(name, "ann", leat.EventData([1, 2]), expected_version=2)
        for payloads in list[Any](([[1, 2]], [(1, 2)], [[]], [1, [2]])):
            with pytest.raises(TypeError, match=r"\*events.*leat\.EventData"):
                client.append(name, "ann", *payloads, expected_version=3)
        assert [event.payload for event in client.load(name, "ann").messages] == [[1, 2]] * 3

        client.append(name, "snapshots", leat.Snapshot(1, None), expected_version=0)
        assert client.load(name, "snapshots").messages[0].payload == {"version": 1, "state": None, "basis": None}


def test_a_cache_with_snapshots_and_a_decoder(broker: Broker, name: str) -> None:
    def decide(history: leat.History) -> list[str]:
        states.append(history.state)
        return ["1"]

    states: list[int] = []
    snapshots = leat.Snapshots(name + ".snapshots", every=3, initial=0, fold=lambda total, event: total + event.payload)
    cache = leat.EntityCache(snapshots=snapshots)
    with leat.Client(broker.url) as client:
        for stream in name, snapshots.stream:
            client.declare(stream, kind="stream", policy={"versioned": True})
        for _ in range(7):
            client.update(name, "ann", decide, cache=cache, decode=int)
        assert states == [*range(7)]
        assert client.load(snapshots.stream, "ann", decode=lambda stored: stored["state"]).messages[-1].payload == 6
        with pytest.raises(leat.PayloadError):
            client.load(name, "ann", decode=abs)
        with pytest.raises(ValueError, match="together"):
            client.update(name, "ann", decide, cache=cache, snapshots=snapshots)


def test_a_cancelled_update_does_not_spoil_the_cache(broker: Broker, name: str) -> None:
    def fold(amounts: list[int], event: leat.Message) -> list[int]:
        amounts.append(event.payload)
        return amounts

    def slowly(payload: int) -> int:
        decoding.set()
        cancelled.wait()
        return payload

    def decide(history: leat.History) -> list[int]:
        states.append(history.state)
        decided.set()
        return [100]

    async def run() -> None:
        async with leat.AsyncClient(broker.url) as client:
            await client.declare(name, kind="stream", policy={"versioned": True})
            await client.update(name, "ann", lambda _: [100], cache=cache)
            update = asyncio.create_task(client.update(name, "ann", decide, cache=cache, decode=slowly))
            await asyncio.to_thread(decoding.wait)
            update.cancel()
            await asyncio.wait([update])
            cancelled.set()
            await asyncio.to_thread(decided.wait)  # the update's thread has gone on
            await client.update(name, "ann", decide, cache=cache)

    decoding, cancelled, decided = threading.Event(), threading.Event(), threading.Event()
    cache, states = leat.EntityCache(initial=[], clone=list.copy, fold=fold), list[list[int]]()
    asyncio.run(run())
    assert states == [[100], [100]]


def test_a_history_is_before_a_gap_until_the_next_append(broker: Broker, name: str) -> None:
    def with_a_gap_after_version_1(_: str, forward: Forward) -> tuple[int, Any]:
        status, response = forward()
        return status, response | ({"beforeGap": True} if response.get("version") == 1 else {})

    def flags(*payloads: int, **options: Any) -> list[bool]:
        """Updates the key, and returns before_gap of each history that the update decides on."""
        seen: list[bool] = []

        def decide(history: leat.History) -> tuple[int, ...]:
            seen.append(history.before_gap)
            return payloads

        client.update(name, "ann", decide, **options)
        return seen

    snapshots = leat.Snapshots(name + ".snapshots", initial=0, fold=lambda total, event: total + event.payload)
    cache = leat.EntityCache(snapshots=snapshots)
    with proxy(broker, with_a_gap_after_version_1) as url, leat.Client(url) as client:
        with leat.Client(broker.url) as direct:
            for stream in name, snapshots.stream:
                direct.declare(stream, kind="stream", policy={"versioned": True})
            direct.append(name, "ann", 100, expected_version=0)
        assert client.load(name, "ann").before_gap
        assert client.load(name, "ann", snapshot=leat.Snapshot(1, 100)).before_gap
        assert flags(snapshots=snapshots) == [True]

        assert flags(cache=cache) == [True]  # loads the key, and appends nothing
        assert flags(1, cache=cache) == [True]  # decides on the cached state
        assert flags(1, cache=cache) == [False]
        assert client.load(name, "ann").before_gap is False
