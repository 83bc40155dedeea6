"""The test kit, and publishing in the caller's transaction, which is easiest to observe with it."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Any

import psycopg
import pytest
from conftest import LEAT
from conftest import Broker as OrdinaryBroker
from psycopg.rows import dict_row

import leat
from leat.testing import Broker, Expected, message

CONFIG = """
channels:
  jobs: {policy: {maxDeliveries: 3, retry: {baseDelay: 1h, maxDelay: 1h}}}
  results: {}
schedules:
  leap: {cron: "0 3 29 2 *", channel: jobs, payload: {n: 29}}
"""


@dataclass
class Price:
    total: Decimal


@pytest.fixture
def kit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Broker]:
    monkeypatch.setenv("LEAT_PROGRAM", str(LEAT))
    (tmp_path / "app.yml").write_text(CONFIG)
    with Broker(tmp_path / "app.yml") as broker:
        yield broker


def test_drain_settles_and_records_causes(kit: Broker) -> None:
    def work(job: leat.Message) -> None:
        if job.payload["n"] == 0:
            raise ValueError("no zero")
        kit.client.publish("results", {"n": job.payload["n"], "more": True})

    kit.publish("jobs", {"n": 0})
    leap = kit.run_schedule("leap")
    kit.publish("jobs", {"n": 2}, delay="1d")
    assert kit.drain("jobs", work) == 3 + 1
    assert [result.caused_by for result in kit.published("results")] == [[leap]]
    assert kit.skip_delays() == 1

    async def later() -> int:
        async with leat.AsyncClient(kit.url) as client:

            async def work(job: leat.Message) -> None:
                await client.publish("results", job.payload)

            return await kit.drain_async("jobs", work)

    assert asyncio.run(later()) == 1
    kit.assert_published("results", {"n": 29}, {"n": 2})
    with pytest.raises(AssertionError, match=r'(?s)but it got 2 messages.*"n":29.*dead letters.*no zero'):
        kit.assert_published("results")
    with pytest.raises((AssertionError, leat.Error), match="channel_not_found"):
        kit.drain("typo", work)

    def check(job: leat.Message) -> None:
        assert job.payload == "expected", "wrong payload"

    async def check_async(job: leat.Message) -> None:
        check(job)

    handlers: list[Any] = [check, check_async, lambda job: check_async(job), lambda _: pytest.fail("wrong payload")]
    for n, handler in enumerate(handlers):
        kit.publish("jobs", "other", key=str(n))
        with pytest.raises((AssertionError, pytest.fail.Exception), match="wrong payload"):
            kit.drain("jobs", handler)


def test_workers_in_the_background(kit: Broker) -> None:
    def forward(client: leat.Client) -> None:
        def handle(job: leat.Message) -> None:
            if job.attempt == 1 or job.payload == "bad":
                raise ValueError("not yet")
            client.publish("results", job.payload)

        client.consume("jobs", handle)

    async def finish(client: leat.AsyncClient) -> None:
        await client.consume("results", lambda _: None)

    async def lose_the_cancellation(client: leat.AsyncClient) -> None:
        with suppress(asyncio.CancelledError):
            await asyncio.Future()
        await finish(client)

    kit.start(lose_the_cancellation)
    kit.start(forward)
    kit.start(finish)
    kit.wait(kit.publish("jobs", "good"))
    assert [result.fields["state"] for result in kit.published("results")] == ["acked"]
    with pytest.raises(AssertionError, match="not yet"):
        kit.wait(kit.publish("jobs", "bad"))
    kit.timeout = "1h"
    kit.client.declare("idle")
    kit.start(lambda client: client.consume("typo", print))
    with pytest.raises(leat.Error, match="channel_not_found"):
        kit.wait(kit.publish("idle", 1))
    kit.start(lambda client: client.consume("typo", print))
    kit._workers[-1].join()
    with pytest.raises(leat.Error, match="channel_not_found"):
        kit.close()


def test_skipping_some_time_and_draining_streams(kit: Broker) -> None:
    kit.publish("jobs", "old", key="ann", delay="1d")
    kit.client.replace("jobs", "remind", key="ann", delay="3d", headers={"n": 1})
    assert [kit.skip_delays(by=by) for by in ("2d", "1d")] == [0, 1]
    kit.assert_published("jobs", Expected("remind", key="ann", delay="3d", headers={"n": 1}), cancelled=False)
    with pytest.raises(AssertionError, match="delay 48h"):
        kit.assert_published("jobs", "old", Expected("remind", delay="2d"))

    def pay(result: leat.Message) -> None:
        kit.client.cancel("results", result.key)

    kit.publish("results", "pay", key="ann", delay="5d")
    kit.publish("results", "suspend", key="ann", delay="14d")
    kit.skip_delays()
    assert kit.drain("results", pay) == 1

    def apply(cursor: Any, sale: leat.Message) -> None:
        cursor.execute(f"create table sold as select {sale.payload} as n")
        raise ExceptionGroup("a stop commits the batch, also in a group", [leat.Stop()])

    def connect() -> Any:
        return psycopg.connect(kit.database_url)

    kit.client.declare("sales", kind="stream")
    kit.publish("sales", 30)
    assert kit.drain("sales", lambda _: None, point="reader") == 1
    assert kit.drain("sales", apply, point="projector", connect=connect) == 1
    with connect() as db:
        assert db.execute("table sold").fetchall() == [(30,)]
    kit.publish("sales", 40)
    with pytest.raises((AssertionError, psycopg.Error), match='"sold" already exists'):
        kit.drain("sales", apply, point="projector", connect=connect)


def test_odd_decisions_do_not_stall_a_worker(kit: Broker) -> None:
    class Bare(leat.Nack):
        def __init__(self) -> None:
            pass

    loop = ValueError("loop")
    loop.__cause__ = ExceptionGroup("again", [loop, loop])
    results: Any = (result for result in ["no exception"])
    errors = [Bare(), loop, leat.BatchError(results)]

    def fail(job: leat.Message) -> None:
        raise errors[job.attempt - 1]

    kit.publish("jobs", 1, key="ann")
    assert kit.drain("jobs", fail) == 3
    assert [letter.fields["errorClass"] for letter in kit.client.dead_letters("jobs", limit=5)] == ["TypeError"]
    missing: Any = None
    with pytest.raises(TypeError, match="key=None"):
        kit.client.purge_dead_letters("jobs", key=missing, reason="retries_exhausted")
    assert kit.client.recover("jobs", all=True, to="results")["recovered"] == 1


def test_a_snapshot_needs_a_state_that_survives_json(kit: Broker) -> None:
    def first_price() -> Price:
        return Price(Decimal(1))

    def add(price: Price, event: leat.Message) -> Price:
        return Price(price.total + event.payload)

    for stream in "prices", "snapshots":
        kit.client.declare(stream, kind="stream", policy={"versioned": True})
    for key, decode in ("ann", None), ("bob", lambda state: Price(Decimal(state["total"]))):
        snapshots = leat.Snapshots("snapshots", every=1, make_initial=first_price, fold=add, decode=decode)
        for _ in range(3):
            kit.client.update("prices", key, lambda history: [int(history.state.total)], snapshots=snapshots)
    kit.assert_published("prices", 1, 2, 4, 1, 2, 4)
    kit.assert_published("snapshots", *(Expected({"state": {"total": total}}, key="bob") for total in "24"))

    def count(state: dict[str, Counter[str]], event: leat.Message) -> dict[str, Counter[str]]:
        state["items"][event.payload] += 1
        return state

    counts = leat.Snapshots("snapshots", every=1, make_initial=lambda: {"items": Counter()}, fold=count)
    for _ in range(3):  # a plain dict would raise KeyError for the new item
        kit.client.update("prices", "eve", lambda history: [f"item {history.version}"], snapshots=counts)
    undecodable = leat.Snapshots("snapshots", make_initial=first_price, fold=add, decode=lambda state: state.total)
    assert kit.client.update("prices", "bob", lambda history: [int(history.state.total)], snapshots=undecodable)


def test_closing_a_client_ends_project_in_another_thread(kit: Broker) -> None:
    kit.client.declare("sales", kind="stream")
    kit.client.call("PUT", "/v1/streams/sales/points/totals", {})
    seen: list[int] = []

    def project(client: leat.Client) -> None:
        client.project(
            "sales", "totals", lambda _, m: seen.append(m.payload), connect=lambda: psycopg.connect(kit.database_url)
        )

    kit.start(project)
    kit.wait(kit.publish("sales", 30))
    kit.close()  # fails if the thread is still running
    assert seen == [30]


def test_cancel_by_key(kit: Broker) -> None:
    for key in "a", "b", "a":
        kit.publish("jobs", 1, key=key, delay="1h")
    with psycopg.connect(kit.database_url) as db:
        assert kit.client.cancel_tx(db, "jobs", "a") == 2
        db.rollback()
        assert kit.client.cancel_tx(db, "jobs", "b") == 1
    assert [kit.client.cancel("jobs", key) for key in "ab"] == [2, 0]


def test_an_enum_is_the_same_key_in_every_call(kit: Broker) -> None:
    Region = Enum("Region", {"EU": "eu"}, type=str)  # str() of its member is "Region.EU"
    key: Any = Region.EU
    kit.publish("jobs", 1, key=key)
    assert kit.client.cancel("jobs", key) == 1
    first = kit.client.publish("jobs", 2, key=key, dedup_id=key)
    with psycopg.connect(kit.database_url) as db:
        assert kit.client.publish_tx(db, "jobs", 2, key=key, dedup_id=key) == first["messageId"]
        kit.client.publish_tx(db, "jobs", 3, key=key)
        assert kit.client.cancel_tx(db, "jobs", key) == 2


def test_publish_in_a_transaction(kit: Broker) -> None:
    cases: list[tuple[Any, dict[str, Any]]] = [
        (Price(Decimal("1.10")), {"key": "ann", "headers": {"a": 1}, "priority": 2, "dedup_id": ""}),
        ("100% \\x41 ü", {"content_type": "text/plain"}),
        (b"\0\xff", {}),
        (None, {"ttl": "0s", "delay": "0s"}),
    ]
    with psycopg.connect(kit.database_url, row_factory=dict_row) as db:
        kit.client.publish_tx(db, "results", "rolled back")
        db.rollback()
        for payload, options in cases:
            kit.client.publish_tx(db.cursor(), "results", payload, **options)
            db.commit()
            kit.publish("results", payload, **options)
        seen = [
            (m.raw, m.key, m.headers, m.fields["contentType"], m.fields["priority"]) for m in kit.published("results")
        ]
        assert len(seen) == 2 * len(cases) and seen[::2] == seen[1::2]
        assert {(m.fields["state"], m.fields.get("expiresAt")) for m in kit.published("results")} == {("ready", None)}
        with pytest.raises(ValueError, match="negative"):
            kit.client.publish_tx(db, "results", 1, ttl=-1)
        with pytest.raises(TypeError, match="connection or cursor"):
            kit.client.publish_tx(db.transaction(), "results", 1)

        def work(_: leat.Message) -> None:
            with db.transaction():
                kit.client.publish_tx(db, "results", "effect", delay="1h", ttl=7200)

        job = kit.publish("jobs", 1)
        assert kit.drain("jobs", work) == 1
    effect = kit.published("results")[-1]
    assert (effect.caused_by, effect.fields["state"], "expiresAt" in effect.fields) == ([job], "delayed", True)

    async def twice() -> set[int]:
        async with leat.AsyncClient(kit.url) as client, await psycopg.AsyncConnection.connect(kit.database_url) as db:
            with pytest.raises(TypeError, match="AsyncClient"):
                kit.client.publish_tx(db, "jobs", 1)
            return {await client.publish_tx(tx, "jobs", 2, dedup_id="once") for tx in (db, db.cursor())}

    assert asyncio.run(twice()) == {kit.published("jobs")[-1].id}


def test_a_message_for_a_unit_test() -> None:
    first, second = message(Price(Decimal("1.10")), key="ann"), message(b"\xff")
    assert (first.payload, first.key, first.attempt, second.payload) == ({"total": "1.10"}, "ann", 1, b"\xff")
    assert first.id != second.id


def test_without_a_sandbox(broker: OrdinaryBroker, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("LEAT_PROGRAM", str(tmp_path / "missing"))
    with pytest.raises(RuntimeError, match="Install leat"):
        Broker()
    monkeypatch.setenv("LEAT_SANDBOX_URL", broker.url)
    with pytest.raises(RuntimeError, match="not a leat sandbox"):
        Broker()


def test_the_plugin_reads_its_setting_and_leaves_nothing_behind(tmp_path: Path) -> None:
    (tmp_path / "app.yml").write_text(CONFIG)
    (tmp_path / "pytest.ini").write_text("[pytest]\nleat_config = app.yml\n")
    (tmp_path / "test_app.py").write_text(
        "def test_app(leat_broker):\n"
        "    leat_broker.assert_published('jobs')\n"
        "    with __import__('psycopg').connect(leat_broker.database_url) as db:\n"
        "        open('data', 'w').write(db.execute('show data_directory').fetchone()[0])\n"
    )
    env = os.environ | {"LEAT_PROGRAM": str(LEAT), "PYTHONPATH": str(Path(leat.__file__).parents[1])}
    subprocess.run([sys.executable, "-m", "pytest", "-p", "leat.pytest_plugin"], cwd=tmp_path, env=env, check=True)
    assert not Path((tmp_path / "data").read_text()).exists()
