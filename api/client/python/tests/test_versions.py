from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import Broker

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
