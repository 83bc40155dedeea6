"""Projectors whose transactions outlast a time limit of the database. See test_projections.py and test_transactions.py.

A trigger counts the rows of a transaction. Once they are too many, it lowers the limit to a millisecond, which
the handler then outlasts. So no transaction is ended just because the machine is slow.
"""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import psycopg
import pytest
from conftest import Broker
from test_contract import CLIENTS, Stage, eventually, together
from test_projections import ReadModel
from test_transactions import FIRST, SECOND, TABLE, Proxy

import leat

LIMITS = ["idle_in_transaction_session_timeout", "transaction_timeout"]
FUNCTION = """create or replace function {0}.limit_time() returns trigger language plpgsql as $$ begin
        if length(set_config('app.rows', concat(current_setting('app.rows', true), '.'), true)) > tg_argv[1]::int then
            perform set_config(tg_argv[0], '1', true);
            perform pg_sleep(60) where tg_argv[0] = 'transaction_timeout';
        end if;
        return null;
    end $$"""


def require(limit: str, broker: Broker) -> None:
    with leat.Client(broker.url) as api, psycopg.connect(api.call("GET", "/v1/status")["databaseUrl"]) as connection:
        if not connection.execute("select from pg_settings where name = %s", [limit]).rowcount:
            pytest.skip(f"this PostgreSQL has no {limit}")


def limit_time(model: ReadModel, table: str, limit: str, rows: int, when: str = "true") -> None:
    """Lets a transaction outlast the limit once it has written more than so many rows that meet the condition."""
    trigger = f"create or replace trigger limit_time after insert on {model.role}.{table} for each row when ({when})"
    model.sql(f"{FUNCTION}; {trigger} execute function {model.role}.limit_time('{limit}', {rows})")


def a_slow_batch_is_divided(s: Stage, limit: str, batches: bool) -> None:
    model = ReadModel(s, maxAttempts=1)
    limit_time(model, "applied", limit, 2)
    ids = s.publish("", "", "", "slow", "")
    runner = model.run(batches=batches, batch=4)
    assert model.applied() == ids and "smaller batches" in runner.err.read_text()
    assert "too slow" not in runner.err.read_text()

    s.pause(runner)
    before, slow, *later = s.publish("", "slow", *[""] * 60)
    limit_time(model, "applied", limit, 0, f"new.id = {slow}")
    s.resume()
    eventually(lambda: "too slow" in runner.err.read_text())
    s.call("POST", "streams/{name}/points/p/skip", {"offset": len(ids) + 1})
    assert model.applied() == [*ids, before, *later] and not model.parked()
    sizes = Counter(model.sql("select xmin::text from {0}.applied"))
    assert max(sizes.values()) == 4, "the batches grow back"


def a_failure_after_a_stored_part_advises_no_rebuild(s: Stage, batches: bool) -> None:
    model = ReadModel(s, maxAttempts=1)
    limit_time(model, "applied", LIMITS[0], 2)
    *before, thrown, last = s.publish("", "", "", "slow", "throw", "")
    runner = model.run(batches=batches)
    assert model.applied() == [*before, last] and model.parked() == [thrown]
    assert "smaller batches" in runner.err.read_text() and "applied before" not in runner.err.read_text()

    model.lose_commits()
    eventually(lambda: "applied before" in runner.err.read_text())
    assert model.applied() == [*before, last]


def a_stop_in_a_stored_part_survives_a_failure(s: Stage) -> None:
    model = ReadModel(s, maxAttempts=1)
    limit_time(model, "applied", LIMITS[0], 2)
    *before, thrown, last = s.publish("compose", "", "", "slow", "throw", "", error="stop")
    assert model.run().process.wait(60) == 0
    assert model.applied() == [*before, last] and model.parked() == [thrown]


def one_broken_connection_divides_no_batch(s: Stage) -> None:
    model = ReadModel(s, maxAttempts=1)
    ids = s.publish(*[""] * 4, until=str(s.gate))
    runner = model.run(batches=True, batch=4)
    runner.says(1, "begin", "id")
    model.sql("select pg_terminate_backend(pid, 10000) from pg_stat_activity where usename = '{0}'")
    s.gate.touch()
    assert model.applied() == ids and not model.parked()
    assert runner.said("batch", "size") == [4, 4]


def each_library_gets_past_a_slow_batch(s: Stage, limit: str) -> None:
    """A message writes two rows, so only one fits into a transaction. The last message ends each projector."""
    model = ReadModel(s, maxAttempts=1)
    model.sql(TABLE)
    limit_time(model, "effects", limit, 2)
    steps = {"a": [FIRST, SECOND], "b": [FIRST, "idle", SECOND], "c": [FIRST, SECOND], "d": [FIRST, SECOND, "idle"]}
    steps["last"] = ["commit -- unrecognized", "throw"]
    s.publish(*[""] * len(steps))
    scenarios = [{"name": name, "attempts": [attempt, attempt]} for name, attempt in steps.items()]
    driver = s.start("transactions", url=s.broker.url, database=Proxy(model.url).url, scenarios=scenarios, batch=2)
    assert driver.process.wait(120) == 0

    projectors = dict(driver.said("projector", "result"))
    found = Counter(model.sql("select entry from {0}.effects where entry like 'projector%'"))
    assert projectors and found == {f"{projector}/{name}": 2 for projector in projectors for name in "abcd"}
    assert driver.err.read_text().count("smaller batches") >= len(projectors)


@pytest.mark.parametrize("limit", LIMITS)
@pytest.mark.parametrize("batches", [False, True])
def test_a_slow_batch(limit: str, batches: bool, broker: Broker, name: str, tmp_path: Path) -> None:
    def scenario(s: Stage) -> None:
        a_slow_batch_is_divided(s, limit, batches)

    require(limit, broker)
    together(scenario, [Stage(client, broker, name, tmp_path) for client in CLIENTS])


@pytest.mark.parametrize("batches", [False, True])
def test_a_failure_after_a_stored_part(batches: bool, broker: Broker, name: str, tmp_path: Path) -> None:
    def scenario(s: Stage) -> None:
        a_failure_after_a_stored_part_advises_no_rebuild(s, batches)

    together(scenario, [Stage(client, broker, name, tmp_path) for client in CLIENTS])


def test_a_stop_in_a_stored_part(broker: Broker, name: str, tmp_path: Path) -> None:
    stages = [Stage(client, broker, name, tmp_path) for client in CLIENTS if client != "typescript"]  # it has no Stop
    together(a_stop_in_a_stored_part_survives_a_failure, stages)


def test_a_broken_connection(broker: Broker, name: str, tmp_path: Path) -> None:
    together(one_broken_connection_divides_no_batch, [Stage(client, broker, name, tmp_path) for client in CLIENTS])


@pytest.mark.parametrize("limit", LIMITS)
def test_each_library(limit: str, broker: Broker, name: str, tmp_path: Path) -> None:
    def scenario(s: Stage) -> None:
        each_library_gets_past_a_slow_batch(s, limit)

    require(limit, broker)
    together(scenario, [Stage(client, broker, name, tmp_path) for client in CLIENTS])
