"""Which failures of the token function end a worker that has not connected yet."""

from __future__ import annotations

import json
import os
import socket
from collections.abc import Callable
from contextlib import nullcontext
from itertools import count
from pathlib import Path

import pytest
from conftest import Broker

import leat


def issuer_after_cache(missing: Path) -> None:
    try:
        missing.read_text()
    except FileNotFoundError:
        agent(missing)


def agent(missing: Path) -> None:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(str(missing))


@pytest.mark.parametrize(
    ("fail", "ends_with"),
    [
        (agent, None),
        (issuer_after_cache, None),
        (lambda _: json.loads("<h1>Bad Gateway</h1>"), None),
        (lambda _: json.loads('{"error": "unavailable"}')["access_token"], None),
        (lambda _: os.environ["NO_SUCH_TOKEN"], KeyError),
        (Path.read_text, FileNotFoundError),
    ],
)
def test_only_a_missing_secret_ends_a_worker(
    fail: Callable[[Path], object],
    ends_with: type[Exception] | None,
    broker: Broker,
    name: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("leat._reader.TOKEN_WITHIN", 0)
    calls, handled = count(), []

    def token() -> str:
        if next(calls) < 2:
            fail(tmp_path / "missing")
        return "late"

    def stop(message: leat.Message) -> None:
        handled.append(message.payload)
        raise leat.Stop

    with leat.Client(broker.url) as client, leat.Client(broker.url, token=token) as worker:
        client.declare(name)
        client.publish(name, 1)
        with pytest.raises(ends_with) if ends_with else nullcontext():
            worker.consume(name, stop)
    assert handled == ([] if ends_with else [1])
