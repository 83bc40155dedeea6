"""Waits for a host that may have vanished."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg
import pytest
from conftest import Broker
from test_contract import eventually

import leat
from leat import _long_waits
from leat._http import Request, Route
from leat._pool import PIECE, Connection, Pool
from leat._sessions import Sessions


def keeps_alive(end: Any) -> bool:
    return bool(end.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE))


def test_connections_have_keep_alives(broker: Broker, name: str) -> None:
    pool = Pool(Route(broker.url, None, False))
    pool.exchange(Request("GET", broker.url + "/livez", {}, None, 45), False)
    assert keeps_alive(pool.idle[0].sock)
    pool.close()

    async def subscribe() -> None:
        async with leat.AsyncClient(broker.url) as client:
            await client.declare(name, kind="stream")
            opened = await client._open("/v1/streams/{name}/subscribe", {"name": name})
            end = opened.socket.get_extra_info("socket")
            assert keeps_alive(end)
            if hasattr(socket, "TCP_USER_TIMEOUT"):
                assert end.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == 0, "left from the declaration"
            await opened.close()

    asyncio.run(subscribe())


@pytest.mark.skipif(not hasattr(socket, "TCP_USER_TIMEOUT"), reason="only Linux has TCP_USER_TIMEOUT")
def test_an_async_upload_that_nobody_reads_ends() -> None:
    async def upload(url: str) -> None:
        sessions = Sessions(Route(url, None, False))
        try:
            async with asyncio.timeout(60):
                await sessions.exchange(Request("POST", url, {}, bytes(16 << 20), 0.1), False)
        finally:
            await sessions.close()

    with socket.create_server(("127.0.0.1", 0)) as deaf, pytest.raises((leat.Error, leat._http.Stale)):
        asyncio.run(upload(f"http://127.0.0.1:{deaf.getsockname()[1]}"))


def test_each_piece_of_a_large_body_has_its_own_timeout(
    broker: Broker, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    sizes, send = [], Connection.send

    def record(connection: Connection, data: bytes) -> None:
        sizes.append(len(data))
        send(connection, data)

    monkeypatch.setattr(Connection, "send", record)
    with leat.Client(broker.url) as client:
        client.declare(name)
        client.publish(name, "x" * 10 * PIECE)
    assert max(sizes) == PIECE


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(_long_waits, "WARN_AFTER", 0)
    monkeypatch.setattr(_long_waits, "LOOK_EVERY", 0.01)
    yield
    assert not _long_waits.waits


@pytest.mark.usefixtures("impatient")
def test_a_long_wait_is_logged_and_goes_on(broker: Broker, name: str, caplog: pytest.LogCaptureFixture) -> None:
    with leat.Client(broker.url) as client:
        url = client.call("GET", "/v1/status")["databaseUrl"]
    inbox, entered, blocked = leat.Inbox(name, "public.waiting_inbox"), threading.Event(), threading.Event()

    def hold(_: object) -> None:
        caplog.clear()
        entered.set()
        blocked.wait(60)

    with psycopg.connect(url) as one, psycopg.connect(url) as other, ThreadPoolExecutor() as threads:
        inbox.create(one)
        first = threads.submit(inbox.once, one, "order", hold)
        assert entered.wait(60)
        assert not _long_waits.waits, "the effect is the application's"
        second = threads.submit(inbox.once, other, "order", hold)
        eventually(lambda: _long_waits.WARNING in caplog.messages)
        blocked.set()
        assert (first.result(), second.result()) == (True, False)
