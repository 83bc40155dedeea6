"""The contract's scenarios for poison messages: a projector that holds keys, and a new reader at a stopped point.

See test_projections.py. With "hold", the job "project" holds keys in that queue. With "fixed", no handler throws.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from datetime import datetime
from pathlib import Path
from typing import Any

import psycopg
import pytest
from conftest import Broker
from network import response
from test_contract import CLIENTS, QUICK, Driver, Stage, eventually, together
from test_projections import ReadModel

import leat

POINT = "streams/{name}/points/p"
PATIENT: Any = {"maxDeliveries": 1000, "retry": {"baseDelay": "200ms", "maxDelay": "200ms"}}
"""the policy of a queue that retries quickly, and does not give up"""


def declare_holding(s: Stage, **point: object) -> str:
    """Sets the point up by hand, so that it parks at the first failure."""
    queue = s.channel + ".held"
    s.api.declare(queue, mode="fifo", policy=PATIENT)
    s.call("PUT", POINT, point)
    s.call("PATCH", POINT, {"maxAttempts": 1, "parkIn": queue})
    return queue


def all_repaired(s: Stage) -> bool:
    point = s.point()
    return not point["lag"] and not point.get("heldKeys")


def refusal(runner: Driver) -> str:
    assert runner.process.wait(60) != 0
    return runner.err.read_text()


def one_option_holds_a_key_and_repairs_it(s: Stage, **options: object) -> None:
    model = ReadModel(s)
    s.api.declare(s.channel + ".versioned", kind="stream", policy={"versioned": True})
    s.channel += ".versioned"
    queue = s.channel + ".held"
    old = model.run(hold=queue, **options)
    point = eventually(lambda: s.call("GET", "streams/{name}/points")["points"])[0]
    assert point["holdKeys"] and point["parkIn"] == queue and point["singleActive"]
    s.call("PATCH", POINT, {"maxAttempts": 1})
    s.call("PATCH", "channels/{name}.held", {"policy": PATIENT})
    first, *held = s.publish("", "throw", "", key="a")
    others = s.publish("", key="b")
    assert model.applied() == [first, *others] and s.point()["heldKeys"] == 1
    eventually(lambda: old.said("begin", "id").count(held[0]) > 2)
    old.stop()

    new = model.run(hold=queue, fixed=True, **options)
    eventually(lambda: all_repaired(s))
    later = s.publish("", key="a")
    assert model.applied() == [first, *others, *held, *later]
    assert new.said("applying", "offset") == [1, 2, 4] and new.said("applying", "version") == [2, 3, 4]
    stream = s.call("GET", "streams/{name}/messages?from=0")["messages"]
    times = [stream[n]["publishedAt"] for n in (1, 2, 4)]
    assert [*map(datetime.fromisoformat, new.said("applying", "publishedAt"))] == [*map(datetime.fromisoformat, times)]
    new.stop()


def a_batch_handler_repairs_too(s: Stage) -> None:
    one_option_holds_a_key_and_repairs_it(s, batches=True)


def the_option_shares_the_inbox_of_a_consumer(s: Stage, inbox: str = "") -> None:
    """A consumer of the program's own has applied the first parked message, and has ended before its ack."""
    model = ReadModel(s)
    queue = declare_holding(s)
    _, second = s.publish("throw", "", key="a")
    old = model.run()
    assert model.applied() == []
    old.stop()
    [delivery] = s.call("POST", "queues/{name}.held/poll", {"max": 1})["deliveries"]
    message = leat.Message.of(delivery, log=s.api.call("GET", "/v1/log/identity")["id"])
    with psycopg.connect(model.url) as db:
        repairs = leat.Inbox(inbox or queue)
        repairs.create(db)
        repairs.once(db, message, lambda cursor: cursor.execute("insert into applied values (0)"))
    s.call("POST", "queues/{name}.held/release", {"receipts": [delivery["receipt"]]})
    model.run(hold=queue, inbox=inbox, fixed=True)
    eventually(lambda: all_repaired(s))
    assert model.applied() == [0, second]


def the_option_can_name_the_inbox(s: Stage) -> None:
    the_option_shares_the_inbox_of_a_consumer(s, "repairs")


def a_whole_rebuild_parks_and_repairs_again(s: Stage) -> None:
    model = ReadModel(s)
    queue = declare_holding(s)
    ids = s.publish("throw", "", key="a")
    for _ in range(2):
        old = model.run(hold=queue)
        assert model.applied() == []
        old.stop()
        new = model.run(hold=queue, fixed=True)
        eventually(lambda: all_repaired(s))
        new.stop()
        assert model.applied() == ids
        model.sql("delete from {0}.applied; delete from {0}.leat_offsets")
        model.sql(f"delete from {{0}}.leat_inbox where consumer = '{queue}'")
        s.call("POST", POINT + "/reset", {"from": "earliest"})


def an_outage_costs_a_repair_no_attempt(s: Stage) -> None:
    model = ReadModel(s)
    queue = declare_holding(s)
    ids = s.publish("throw", key="a")
    old = model.run()
    assert model.applied() == []
    old.stop()
    s.call("PATCH", "channels/{name}.held", {"policy": {"maxDeliveries": 1}})
    model.sql("alter role {0} set lock_timeout = '100ms'")
    with psycopg.connect(s.database) as migration:
        migration.execute(f"lock table {model.role}.applied")
        runner = model.run(hold=queue, fixed=True)
        eventually(lambda: runner.err.read_text().count("waiting for the database") > 1)
    eventually(lambda: all_repaired(s))
    assert model.applied() == ids


def a_repair_waits_for_what_a_restore_has_lost(s: Stage, **point: object) -> None:
    model = ReadModel(s)
    queue = declare_holding(s, **point)
    ids = s.publish("", key="a")
    old = model.run()
    assert model.applied() == ids
    model.sql("create table {0}.backup as table {0}.leat_offsets")
    ids += s.publish("", "throw", "", key="a")
    assert model.applied() == ids[:2]
    old.stop()
    model.sql(f"delete from {{0}}.applied where id = {ids[1]}")
    model.sql("delete from {0}.leat_offsets; insert into {0}.leat_offsets table {0}.backup")
    s.call("PATCH", POINT, {"paused": "so that the queue is first"})
    new = model.run(hold=queue, fixed=True)
    eventually(lambda: "has passed it again" in new.err.read_text())
    s.call("PATCH", POINT, {"paused": ""})
    eventually(lambda: all_repaired(s))
    assert model.applied() == ids


def a_repair_waits_in_a_group_too(s: Stage) -> None:
    a_repair_waits_for_what_a_restore_has_lost(s, partitions=4)


def a_wrong_read_model_gets_no_repair(s: Stage) -> None:
    model = ReadModel(s)
    queue = declare_holding(s)
    ids = s.publish("", "throw", key="a")
    old = model.run()
    assert model.applied() == ids[:1]
    old.stop()
    model.sql("delete from {0}.applied; delete from {0}.leat_offsets")
    assert "no stored offset" in refusal(model.run(hold=queue, fixed=True))
    assert model.applied() == [] and s.point()["heldKeys"] == 1


def a_repair_does_not_run_beside_the_projector(s: Stage) -> None:
    """The transaction stands for the active projector, whose handler may read a total and write it back."""
    model = ReadModel(s)
    queue = declare_holding(s)
    ids = s.publish("", "throw", key="a")
    old = model.run()
    assert model.applied() == ids[:1]
    old.stop()
    with psycopg.connect(s.database) as active:
        active.execute(f"select from {model.role}.leat_offsets where partition = 0 for update")
        standby = model.run(hold=queue, fixed=True)
        eventually(lambda: model.sql("select pid from pg_stat_activity where usename = '{0}' and wait_event = 'transactionid'"))
        assert not standby.said("applying", "offset")
    eventually(lambda: all_repaired(s))
    assert model.applied() == ids


def the_option_names_what_is_wrong(s: Stage) -> None:
    model = ReadModel(s, maxAttempts=1)
    assert "no FIFO queue" in refusal(model.run(hold=s.channel + ".parked"))
    assert f"it parks in {s.channel}.parked" in refusal(model.run(hold=s.channel + ".held"))
    assert not s.point().get("holdKeys")


def holds_in_a_group_cause_no_warning(s: Stage) -> None:
    """A hold can overtake the acks of other partitions, whose applied messages then come again."""
    model = ReadModel(s)
    queue = declare_holding(s, partitions=2)
    s.publish("throw", key="a")
    ids = s.publish("", "", key="b")
    runner = model.run(hold=queue, partitions=2)
    assert model.applied() == ids
    model.lose_commits()
    ids += s.publish("", key="b")
    assert model.applied() == ids and "rebuild" not in runner.err.read_text()


def a_hold_is_no_reason_to_back_off(s: Stage) -> None:
    s.declare("stream")
    declare_holding(s)
    for n in range(9):
        s.publish("throw", key=f"key-{n}")
    sound = s.publish("", key="other")
    reader = s.start("subscribe", report=True)
    assert reader.says(1, "end", "id") == sound
    assert all(float(pause) < 1 for pause in re.findall(r"connecting again in ([\d.]+) s", reader.err.read_text()))


def a_report_is_repeated_and_not_the_handler(s: Stage) -> None:
    """The proxy has lost its route, so the reader cannot know whether the point has parked the message."""
    s.declare("stream")
    declare_holding(s)
    poison, _ = s.publish("throw", "", key="a")
    sound = s.publish("", key="b")
    reports: list[bytes] = []

    def lose_the_route(request: bytes) -> bytes | None:
        if b"/points/p/fail" not in request or len(reports) == 3:
            return None
        reports.append(request.partition(b"\r\n\r\n")[2])
        return response(404)

    network = s.network()
    network.respond = lose_the_route
    reader = s.start("subscribe", report=True, url=network.url)
    assert reader.says(1, "end", "id") == sound
    assert reader.said("begin", "id") == [poison, *sound] and reports == reports[:1] * 3


def stop_the_point(s: Stage, **point: object) -> list[int]:
    """Returns the ids of the poison message and a later one."""
    s.call("PUT", POINT, point)
    s.call("PATCH", POINT, {"maxAttempts": 1, "retry": QUICK})
    ids = s.publish("throw", "", key="a")
    assert s.start("subscribe", report=True).process.wait(60) != 0 and s.point()["stoppedAt"]
    return ids


def deploying_the_fix_resumes_a_projector(s: Stage, **point: object) -> None:
    model = ReadModel(s)
    ids = stop_the_point(s, **point)
    ids += s.publish("", key="b")
    model.run(fixed=True)
    assert sorted(model.applied()) == ids and not s.point().get("paused")


def deploying_the_fix_resumes_a_group(s: Stage) -> None:
    deploying_the_fix_resumes_a_projector(s, partitions=4)


def a_failed_try_waits_and_a_standby_gets_its_own(s: Stage) -> None:
    s.declare("stream")
    ids = stop_the_point(s, singleActive=True)
    network = s.network()
    generation = s.point()["generation"]
    unfixed = s.start("subscribe", report=True, url=network.url)
    eventually(lambda: s.point()["generation"] != generation and s.point()["members"])
    network.subscribed.clear()
    network.cut()
    assert network.subscribed.wait(60)
    fixed = s.start("subscribe", report=True, fixed=True)
    eventually(lambda: "waiting as a standby" in fixed.err.read_text())
    assert unfixed.said("begin", "id") == ids[:1] and s.point()["stoppedAt"]
    unfixed.stop()
    assert fixed.says(2, "end", "id") == ids and not s.point().get("paused")


def nobody_else_gets_a_try(s: Stage) -> None:
    s.declare("stream")
    stop_the_point(s)
    for options in {}, {"report": True}:
        reader = s.start("subscribe", fixed=True, **options)
        eventually(lambda: "is paused" in reader.err.read_text())  # noqa: B023
        time.sleep(0.5)
        reader.stop()
        assert not reader.said("begin", "id")
        s.call("PATCH", POINT, {"paused": "under repair"})


@pytest.mark.parametrize(
    "scenario",
    [
        one_option_holds_a_key_and_repairs_it,
        a_batch_handler_repairs_too,
        the_option_shares_the_inbox_of_a_consumer,
        the_option_can_name_the_inbox,
        a_whole_rebuild_parks_and_repairs_again,
        an_outage_costs_a_repair_no_attempt,
        a_repair_waits_for_what_a_restore_has_lost,
        a_repair_waits_in_a_group_too,
        a_wrong_read_model_gets_no_repair,
        a_repair_does_not_run_beside_the_projector,
        the_option_names_what_is_wrong,
        holds_in_a_group_cause_no_warning,
        a_hold_is_no_reason_to_back_off,
        a_report_is_repeated_and_not_the_handler,
        deploying_the_fix_resumes_a_projector,
        deploying_the_fix_resumes_a_group,
        a_failed_try_waits_and_a_standby_gets_its_own,
        nobody_else_gets_a_try,
    ],
)
def test_poison_messages(scenario: Callable[[Stage], None], broker: Broker, name: str, tmp_path: Path) -> None:
    together(scenario, [Stage(client, broker, name, tmp_path) for client in CLIENTS])
