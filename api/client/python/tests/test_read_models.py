"""The contract's scenarios for a read model whose database fails, or disagrees with its point. See test_projections.py.

With the order "rollback" or "abort", the handler ends the transaction, by a method or by a statement.
"""

from __future__ import annotations

import asyncio
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

import psycopg
import pytest
from conftest import LEAT, Broker
from test_contract import CLIENTS, Stage, eventually, together
from test_projections import ReadModel

import leat

POINT = "streams/{name}/points/p"
BACK_UP = "create table {0}.old_applied as table {0}.applied; create table {0}.old_offsets as table {0}.leat_offsets"
RESTORE = """truncate {0}.leat_offsets, {0}.applied;
    insert into {0}.applied table {0}.old_applied; insert into {0}.leat_offsets table {0}.old_offsets"""
KILL = "select pg_terminate_backend(pid, 10000) from pg_stat_activity where usename = '{0}'"


def for_each_key(s: Stage) -> list[int]:
    return [id for key in "abcd" for id in s.publish("", key=key)]


def reaches(model: ReadModel, ids: list[int]) -> None:
    eventually(lambda: len(model.sql("select id from {0}.applied")) >= len(ids))
    assert sorted(model.applied()) == ids


def a_restore_leaves_no_hole(s: Stage) -> None:
    model = ReadModel(s)
    ids = for_each_key(s)
    runner = model.run(partitions=2)
    reaches(model, ids)
    model.sql(BACK_UP)
    ids += for_each_key(s)
    reaches(model, ids)
    model.sql(RESTORE)
    ids += s.publish("", key="a")
    reaches(model, ids)
    model.sql(RESTORE)  # the projector must notice this restore although no new message arrives
    reaches(model, ids)
    assert "lacks offset 4" in runner.err.read_text()


def a_new_point_continues_at_the_stored_offsets(s: Stage) -> None:
    model, ids = ReadModel(s), []
    for start, partitions in ("earliest", 1), ("earliest", 4), ("latest", 3):
        ids += for_each_key(s)
        s.call("PUT", POINT, {"from": start, "partitions": partitions})
        runner = model.run()
        reaches(model, ids)
        runner.stop()
        s.call("DELETE", POINT)


def a_frozen_runner_is_replaced(s: Stage) -> None:
    model = ReadModel(s, maxAttempts=1)
    model.sql("alter role {0} set lock_timeout = '2s'")
    ids = s.publish("", until=str(s.gate))
    frozen = model.run()
    frozen.says(1, "begin", "id")
    frozen.freeze()
    s.gate.touch()
    successor = model.run()
    assert model.applied() == ids and "frozen runner" in successor.err.read_text()
    frozen.process.send_signal(signal.SIGCONT)
    eventually(lambda: frozen.ended() or successor.ended())
    assert model.applied() == ids and not model.parked()


def a_rollback_fails_only_its_message(s: Stage) -> None:
    model = ReadModel(s, maxAttempts=1)
    ids = s.publish("", "abort", "", "rollback", "")
    model.run()
    assert model.applied() == ids[::2] and model.parked() == ids[1::2]


def faults_of_the_database_count_no_attempts(s: Stage) -> None:
    model = ReadModel(s, maxAttempts=1)
    model.sql("alter role {0} nologin; alter role {0} set lock_timeout = '50ms'")
    ids = s.publish("", until=str(s.gate))
    runner = model.run()
    eventually(lambda: "waiting for the database" in runner.err.read_text())
    assert not s.point()["members"]
    model.sql("alter role {0} login")

    runner.says(1, "begin", "id")
    model.sql(KILL)  # kill the projector's database session between two statements
    s.gate.touch()
    assert model.applied() == ids

    with psycopg.connect(s.database) as migration:
        migration.execute(f"lock {model.role}.applied")
        before = runner.err.read_text().count("lock timeout")
        ids += s.publish("")
        eventually(lambda: runner.err.read_text().count("lock timeout") > before)
        model.sql("alter role {0} set lock_timeout = '1min'")
        model.sql(KILL)
        eventually(lambda: model.sql(KILL + " and wait_event = 'relation'"))  # kill the handler's session mid-query
    assert model.applied() == ids and not model.parked()


def a_replaced_projector_ends_during_an_outage(s: Stage) -> None:
    model = ReadModel(s, maxAttempts=1)
    s.publish("", until=str(s.gate))
    runner = model.run()
    runner.says(1, "begin", "id")
    model.sql("alter role {0} nologin")
    model.sql(KILL)
    s.gate.touch()
    eventually(lambda: "waiting for the database" in runner.err.read_text())
    s.start("subscribe", url=s.broker.url)
    assert runner.process.wait(60) != 0 and "point_taken" in runner.err.read_text()


def a_missing_privilege_fails_the_start(s: Stage) -> None:
    model = ReadModel(s, maxAttempts=1)
    model.sql("create table {0}.leat_offsets (stream text); grant select on {0}.leat_offsets to {0}")
    runner = model.run()
    assert runner.process.wait(60) != 0 and "needs INSERT, UPDATE on the offsets table" in runner.err.read_text()


def a_group_outlasts_killed_connections(s: Stage) -> None:
    model, ids = ReadModel(s), []
    s.call("PUT", POINT, {"from": "earliest", "partitions": 4})
    s.call("PATCH", POINT, {"maxAttempts": 1})
    runners = [model.run(batch=3), model.run(batch=3, partitions=4)]
    eventually(lambda: len(s.point()["members"]) == 2)
    for key in "abcdabcd":
        ids += s.publish(*[""] * 10, key=key)
        model.sql(KILL)
    reaches(model, ids)
    assert not any(runner.ended() or "lacks offset" in runner.err.read_text() for runner in runners)


def a_reader_that_lost_its_point_cannot_commit(s: Stage) -> None:
    s.declare("stream")
    s.call("PUT", POINT, {})  # not single-active
    s.publish("commit", until=str(s.gate))
    reader = s.start("subscribe", manual=True)
    reader.says(1, "begin", "id")
    with psycopg.connect(s.database) as connection:  # take over the point in SQL, unnoticed by the reader
        join = "select leat_core.join_point(%s, 'p', 1, 'earliest', 0, null, null, 'test', 'other', 'broker', '1 h')"
        connection.execute(join, [s.channel])
    s.gate.touch()
    assert reader.process.wait(60) != 0 and s.point()["next"] == 0


def an_inbox_passes_a_republished_message(s: Stage) -> None:
    s.declare()
    s.publish("inbox")
    with psycopg.connect(s.database) as connection:
        connection.execute("select pg_advisory_xact_lock(0)")
        connection.execute("create table if not exists public.effects (channel text, attempt integer)")
    worker = s.start("consume")
    assert not s.dead_letters()
    subprocess.run([LEAT, "republish", "start", s.channel, s.channel, "--url", s.broker.url], check=True)
    assert not s.dead_letters() and len(set(worker.said("end", "id"))) == 2
    with psycopg.connect(s.database) as connection:
        assert connection.execute("select from public.effects where channel = %s", [s.channel]).rowcount == 1


@pytest.mark.parametrize(
    "scenario",
    [
        a_restore_leaves_no_hole,
        a_new_point_continues_at_the_stored_offsets,
        a_frozen_runner_is_replaced,
        a_rollback_fails_only_its_message,
        faults_of_the_database_count_no_attempts,
        a_replaced_projector_ends_during_an_outage,
        a_missing_privilege_fails_the_start,
        a_group_outlasts_killed_connections,
        a_reader_that_lost_its_point_cannot_commit,
        an_inbox_passes_a_republished_message,
    ],
)
def test_read_model(scenario: Callable[[Stage], None], broker: Broker, name: str, tmp_path: Path) -> None:
    together(scenario, [Stage(client, broker, name, tmp_path) for client in CLIENTS])


def test_an_inbox_processes_a_message_once_in_each_channel(broker: Broker, name: str) -> None:
    inbox = leat.Inbox(name, "public.leat_inbox")
    processed: list[bool] = []

    def handle(message: leat.Message) -> None:
        processed.append(inbox.once(database, message, lambda _: None))
        if len(processed) % 2 == 0:
            raise leat.Stop

    with leat.Client(broker.url) as api, psycopg.connect(api.call("GET", "/v1/status")["databaseUrl"]) as database:
        inbox.create(database)
        queues, streams = [name + ".a", name + ".b"], [name + ".c", name + ".d"]
        api.declare(name, kind="exchange", type="fanout")
        for channel in queues + streams:
            api.declare(channel, kind="queue" if channel in queues else "stream")
            api.call("PUT", "/v1/links", {"source": name, "target": channel})
        api.publish(name, 1)
        for channel in queues + streams:
            subprocess.run([LEAT, "republish", "start", channel, channel, "--url", broker.url], check=True)
            if channel in queues:
                api.consume(channel, handle)
            else:
                api.subscribe(channel, handle, start="earliest")
    assert processed == [True, False] * 4


@pytest.mark.parametrize("silent", [False, True])
def test_a_projector_that_waits_for_its_database_can_be_cancelled(silent: bool, broker: Broker, name: str) -> None:
    connecting = asyncio.Event()

    async def connect() -> None:
        connecting.set()
        if silent:
            await asyncio.Future()
        raise ConnectionRefusedError

    async def main() -> None:
        async with leat.AsyncClient(broker.url) as client, asyncio.timeout(30) as limit:
            projector = asyncio.create_task(client.project(name, "p", print, connect=connect))
            await connecting.wait()
            projector.cancel()
            with pytest.raises(asyncio.CancelledError):
                await projector
        assert not limit.expired()

    asyncio.run(main())
