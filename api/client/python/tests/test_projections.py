"""The contract's scenarios for the projection runner. See test_contract.py.

The job "project" inserts the id of each message into the table applied, and then does what the message says. With
"swallow", it ignores the error of a statement. Each client has a role and a schema of its own.
"""

from __future__ import annotations

import asyncio
import re
import subprocess
import uuid
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import psycopg
import pytest
from conftest import LEAT, Broker
from psycopg.rows import dict_row
from test_contract import CLIENTS, QUICK, Driver, Stage, eventually, together

import leat


class ReadModel:
    def __init__(self, s: Stage, **policy: object) -> None:
        self.stage, self.role = s, "app_" + uuid.uuid4().hex
        self.sql("create role {0} login password 'secret'; create schema {0} authorization {0}")
        self.sql("create table {0}.applied (id bigint, n serial); alter table {0}.applied owner to {0}")
        url = urlsplit(s.database)
        self.url = s.database.replace(url.netloc, f"{self.role}:secret@{url.netloc.rpartition('@')[2]}", 1)
        s.declare("stream")
        s.api.declare(s.channel + ".parked")
        if policy:
            s.call("PUT", "streams/{name}/points/p", {"from": "earliest"})
            s.call("PATCH", "streams/{name}/points/p", {"parkIn": s.channel + ".parked", "retry": QUICK, **policy})

    def sql(self, statement: str) -> list[Any]:
        with psycopg.connect(self.stage.database) as connection:
            cursor = connection.execute(statement.format(self.role))
            return [row[0] for row in cursor] if cursor.description else []

    def run(self, **options: object) -> Driver:
        return self.stage.start("project", database=self.url, **options)

    def applied(self) -> list[int]:
        """Returns the ids when the point has no lag."""
        eventually(lambda: self.stage.point()["lag"] == 0)
        return self.sql("select id from {0}.applied order by n")

    def lose_commits(self) -> None:
        """Puts the point back as if no commit had reached the broker. Unlike an operator's reset, that ends no projector."""
        self.sql(f"select leat_core.align_point('{self.stage.channel}', 'p', {self.stage.point()['generation']}, 0, 'test')")

    def parked(self) -> list[int]:
        return [m["originMessageId"] for m in self.stage.call("GET", "queues/{name}.parked/messages")["messages"]]


def a_failing_message_is_isolated(s: Stage, batches: bool = False) -> None:
    model = ReadModel(s, maxAttempts=2)
    first, thrown, erased, swallowed, last = s.publish("", "throw", "", "swallow", "")
    s.api.call("POST", "/v1/erase", {"messageIds": [erased]})
    runner = model.run(batches=batches)
    assert model.applied() == [first, last] and model.parked() == [thrown, swallowed]

    s.call("PATCH", "streams/{name}/points/p", {"parkIn": ""})
    before, *_ = s.publish("", "throw", "")
    assert runner.process.wait(60) != 0 and "no order 7" in s.point()["paused"]
    assert model.sql("select id from {0}.applied order by n") == [first, last, before]


def nothing_in_the_buffer_overtakes_a_parked_message(s: Stage) -> None:
    model = ReadModel(s, maxAttempts=1)
    s.api.declare(s.channel + ".held", mode="fifo")
    s.call("PATCH", "streams/{name}/points/p", {"parkIn": s.channel + ".held"})
    first, *held = s.publish("", "throw", "", key="a")
    others = s.publish("", key="b")
    held += s.publish("", key="a")
    others += s.publish("", key="b")
    model.run()
    assert model.applied() == [first, *others] and s.point()["heldKeys"] == 1
    assert [m["originMessageId"] for m in s.call("GET", "queues/{name}.held/messages")["messages"]] == held


def a_batch_handler_gets_a_failing_message_alone(s: Stage) -> None:
    a_failing_message_is_isolated(s, batches=True)


def a_batch_handler_gets_only_new_messages(s: Stage) -> None:
    model = ReadModel(s, maxAttempts=1)
    ids = s.publish(*[""] * 5)
    first = model.run(batches=True)
    assert model.applied() == ids
    first.stop()
    ids += s.publish(*[""] * 3)
    model.lose_commits()
    second = model.run(batches=True)
    assert model.applied() == ids
    assert [sum(runner.said("batch", "size")) for runner in (first, second)] == [5, 3]
    assert max(first.said("batch", "size")) > 1


def a_redelivered_message_is_applied_once(s: Stage) -> None:
    model = ReadModel(s)
    ids = [id for key in "abcd" for id in s.publish("", "", key=key)]
    killed = model.run(partitions=4, batch=3)
    killed.says(len(ids), "end", "id")
    ids += s.publish("", key="a", until=str(s.gate))
    killed.says(len(ids), "begin", "id")
    killed.process.kill()  # kill the projector in the middle of a transaction
    killed.process.wait()
    s.gate.touch()
    model.lose_commits()
    model.sql("revoke create on schema {0} from {0}")
    runner = model.run()
    assert sorted(model.applied()) == ids and "applied before" in runner.err.read_text()
    runner.stop()

    s.api.call("DELETE", "/v1/channels/{name}", name=s.channel, force=True)
    s.declare("stream")
    anew = s.publish("", key="a")
    runner = model.run(partitions=4)
    assert runner.process.wait(60) != 0 and "other messages" in runner.err.read_text()
    assert s.point()["next"] == 0 and "paused" not in s.point()
    model.sql("truncate {0}.applied, {0}.leat_offsets")
    model.run()
    assert model.applied() == anew


def an_outage_of_the_database_counts_no_attempts(s: Stage) -> None:
    def fail() -> list[int]:
        """Makes the database unavailable, and publishes a message, on which the runner fails repeatedly."""
        before = runner.err.read_text().count("waiting for the database")
        model.sql("alter role {0} nologin")
        model.sql("select pg_terminate_backend(pid, 10000) from pg_stat_activity where usename = '{0}'")
        published = s.publish("")
        eventually(lambda: runner.err.read_text().count("waiting for the database") > before + 2)
        return published

    model = ReadModel(s, maxAttempts=1)
    ids = s.publish("")
    runner = model.run()
    assert model.applied() == ids
    ids += fail()
    model.sql("alter role {0} login")
    assert model.applied() == ids
    fail()
    runner.stop()
    assert s.point()["lag"] == 1 and not model.parked()


def nothing_overtakes_a_failure_that_a_reset_has_voided(s: Stage) -> None:
    """Otherwise the stored offset would pass the failed message, which then is neither applied nor parked."""
    model = ReadModel(s, maxAttempts=1)
    [thrown] = s.publish("throw", until=str(s.gate))
    later = s.publish("")
    model.run(batch=1).says(1, "begin", "id")
    model.sql(f"select leat_core.reset_point('{s.channel}', 'p', 'earliest', null, null, null, 'test')")
    s.gate.touch()  # let the handler fail before the reader learns of the reset
    assert model.applied() == later and model.parked() == [thrown]


def a_pause_ends_the_transaction_after_its_running_handler(s: Stage) -> None:
    model = ReadModel(s, maxAttempts=1)
    gates = [s.gate.with_suffix(f".{n}") for n in range(3)]
    ids = [s.publish("", until=str(gate))[0] for gate in gates]
    runner = model.run()

    def pause_during(offset: int) -> None:
        runner.says(offset + 1, "begin", "id")
        s.pause(runner, f"repair {offset}")
        gates[offset].touch()
        s.api.wait_for_point(s.channel, "p", offset, wait=30)
        assert model.sql("select id from {0}.applied order by n") == runner.said("begin", "id") == ids[: offset + 1]

    pause_during(0)
    s.resume()
    pause_during(1)
    runner.stop()
    assert s.point()["next"] == 2
    gates[2].touch()
    s.resume()
    model.run()
    assert model.applied() == ids and not model.parked()


def a_paused_projector_stores_nothing_that_is_erased(s: Stage) -> None:
    """The erased message is in the batch that the pause has interrupted."""
    model = ReadModel(s, maxAttempts=1)
    first, second, erased, last = s.publish("", until=str(s.gate)) + s.publish("", "", "")
    runner = model.run()
    runner.says(1, "begin", "id")
    s.pause(runner)
    s.gate.touch()
    s.api.call("POST", "/v1/erase", {"messageIds": [erased]})
    s.resume()
    assert model.applied() == runner.said("begin", "id") == [first, second, last]


def a_reset_behind_the_stored_offsets_ends_the_projector(s: Stage) -> None:
    def advice(runner: Driver) -> list[str]:
        assert runner.process.wait(60) != 0
        return re.findall("`((?:leat|delete) .*?)`", runner.err.read_text())[-3:]

    def follow(command: str) -> None:
        subprocess.run([LEAT, *command.split()[1:], "--url", s.broker.url], check=True)

    model = ReadModel(s)
    ids = [id for key in "abcd" for id in s.publish("", key=key)]
    running = model.run(partitions=2)
    assert running.says(4, "end", "id") == model.applied() == ids
    s.call("POST", "streams/{name}/points/p/reset", {"from": "earliest"})
    delete, rewind, undo = advice(running)
    assert advice(model.run()) == [delete, rewind, undo] and s.point()["next"] == 0

    follow(undo)
    ids += s.publish("")
    running = model.run()
    assert model.applied() == ids
    running.stop()

    model.sql("set search_path = {0}; truncate applied; " + delete)
    follow(rewind)
    model.run()
    assert model.applied() == ids


SCENARIOS = [
    a_paused_projector_stores_nothing_that_is_erased,
    a_reset_behind_the_stored_offsets_ends_the_projector,
    a_pause_ends_the_transaction_after_its_running_handler,
    nothing_overtakes_a_failure_that_a_reset_has_voided,
    a_failing_message_is_isolated,
    nothing_in_the_buffer_overtakes_a_parked_message,
    a_batch_handler_gets_a_failing_message_alone,
    a_batch_handler_gets_only_new_messages,
    a_redelivered_message_is_applied_once,
    an_outage_of_the_database_counts_no_attempts,
]


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_projection(scenario: Callable[[Stage], None], broker: Broker, name: str, tmp_path: Path) -> None:
    together(scenario, [Stage(client, broker, name, tmp_path) for client in CLIENTS])


def test_stop_commits_its_batch_and_a_wrong_handler_ends_the_runner(broker: Broker, name: str, tmp_path: Path) -> None:
    def stop(cursor: Any, message: leat.Message) -> None:
        cursor.execute("insert into applied values (%s)", [message.id])
        raise leat.Stop

    def scenario(s: Stage) -> None:
        model = ReadModel(s, maxAttempts=1)
        ids = s.publish("", "")
        with pytest.raises(TypeError, match="must be async"):
            s.api.project(s.channel, "p", lambda *_: None, connect=lambda: psycopg.AsyncConnection.connect(model.url))
        s.api.project(s.channel, "p", stop, connect=lambda: psycopg.connect(model.url, row_factory=dict_row))
        assert model.applied() == ids and not model.parked()

    Stage("python", broker, name, tmp_path).play(scenario)


@pytest.mark.parametrize("replacement", [None, psycopg.errors.AdminShutdown()])
def test_a_replaced_projector_ends_although_the_driver_loses_a_cancellation(
    replacement: Exception | None, broker: Broker, name: str, tmp_path: Path
) -> None:
    """psycopg loses a cancellation that arrives together with the result of a statement."""
    checking, commits = asyncio.Event(), 0

    class Connection(psycopg.AsyncConnection[Any]):
        async def commit(self) -> None:
            nonlocal commits
            commits += 1
            if commits == 2:  # the first creates the table of offsets, and the second ends their periodic check
                checking.set()
                with suppress(asyncio.CancelledError):
                    await asyncio.Future()
                if replacement:
                    raise replacement
            await super().commit()

    async def replace(s: Stage) -> None:
        model = ReadModel(s, maxAttempts=1)
        async with asyncio.timeout(70), leat.AsyncClient(broker.url) as client:  # closing waits for the projector
            projector = asyncio.create_task(
                client.project(s.channel, "p", lambda *_: None, connect=lambda: Connection.connect(model.url))
            )
            await checking.wait()
            await asyncio.to_thread(eventually, lambda: s.point()["members"])
            model.run()
            assert (await asyncio.wait({projector}, timeout=60))[0]
            with pytest.raises(leat.Error, match="point_taken"):
                projector.result()

    Stage("python", broker, name, tmp_path).play(lambda s: asyncio.run(replace(s)))
