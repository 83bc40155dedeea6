"""The scenarios of the client contract for replication points: resets, filters, splits and the failure policy."""

from __future__ import annotations

import signal
import time
from collections.abc import Callable
from pathlib import Path
from threading import Barrier

import psycopg
import pytest
from conftest import Broker
from test_contract import CLIENTS, Stage, eventually, together

POINT = "streams/{name}/points/p"


def a_late_commit_does_not_undo_a_reset(s: Stage) -> None:
    s.declare("stream")
    s.publish("")
    s.publish("commit", until=str(s.gate))
    reader = s.start("subscribe", manual=True)
    reader.says(2, "begin", "id")
    s.call("PATCH", POINT, {"paused": "under repair"})
    eventually(lambda: "under repair" in reader.err.read_text())
    s.call("POST", POINT + "/reset", {"from": "earliest"})
    s.gate.touch()
    reader.says(2, "end", "id")
    reader.stop()
    assert s.point()["next"] == 0


def a_late_failure_does_not_undo_a_reset(s: Stage) -> None:
    s.declare("stream")
    ids = s.publish("") + s.publish("throw", until=str(s.gate))
    reader = s.start("subscribe", report=True)
    reader.says(2, "begin", "id")
    s.call("PATCH", POINT, {"maxAttempts": 1})
    s.call("POST", POINT + "/reset", {"from": "earliest"})
    s.gate.touch()
    assert reader.process.wait(60) != 0
    assert reader.said("begin", "id") == ids + ids and s.point()["next"] == 1


def a_group_backs_off_stops_and_skips(s: Stage) -> None:
    s.declare("stream")
    s.call("PUT", POINT, {"from": "earliest", "partitions": 2})
    s.call("PATCH", POINT, {"maxAttempts": 2, "retry": {"baseDelay": "500ms", "jitter": 0}})
    ids = s.publish("", key="a") + s.publish("throw", "", key="b")
    reader = s.start("subscribe", report=True)
    assert reader.process.wait(60) != 0
    *_, first, second = reader.said("begin", "at")
    assert reader.said("begin", "id") == [ids[0], ids[1], ids[1]] and second - first >= 0.49
    reader = s.start("subscribe", report=True)
    eventually(lambda: "no order 7" in reader.err.read_text())
    s.call("POST", POINT + "/skip", {"offset": 1})
    eventually(lambda: s.point()["lag"] == 0)
    assert [id for id in reader.said("begin", "id") if id != ids[0]] == ids[2:]
    assert s.api.wait_for_point(s.channel, "p", 1)["outcome"] == "skipped"


def a_skip_ends_the_backoff(s: Stage) -> None:
    s.declare("stream")
    s.call("PUT", POINT, {"from": "earliest", "match": {"pattern": "a"}})
    s.call("PATCH", POINT, {"retry": {"baseDelay": "1h", "maxDelay": "1h"}})
    ids = [id for key, do in zip("baba", ["", "throw", "", ""], strict=True) for id in s.publish(do, key=key)]
    reader = s.start("subscribe", report=True)
    eventually(lambda: s.api.call("GET", "/v1/events", channel=s.channel, kind="point.altered")["events"][1:])
    s.call("POST", POINT + "/skip", {"offset": 1})
    s.publish("", key="b")
    eventually(lambda: s.point()["next"] == 5)
    assert reader.said("begin", "id") == ids[1::2]


def a_key_stays_with_its_handler_through_a_split(s: Stage) -> None:
    s.declare("stream")
    s.call("PUT", POINT, {"match": {"pattern": "*"}})
    ids = s.publish("", key="b", until=str(s.gate)) + s.publish("", key="a") + s.publish("", key="b")
    old = s.start("subscribe")
    old.says(1, "begin", "id")
    s.call("PATCH", POINT, {"partitions": 2})
    new = s.start("subscribe")
    asked = """select from leat.point_cursors p join leat.channels c on c.id = p.channel_id
        where c.name = %s and (p.successor).joined > 0"""
    with psycopg.connect(s.database, autocommit=True) as connection:
        eventually(lambda: connection.execute(asked, [s.channel]).rowcount or new.said("begin", "id"))
    time.sleep(2.5)  # group members check for reassigned partitions once a second
    assert not new.said("begin", "id")
    s.gate.touch()
    eventually(lambda: s.point()["lag"] == 0 and len(s.point()["members"]) == 2)
    assert set(old.said("end", "id") + new.said("end", "id")) == set(ids)


def a_hung_handler_keeps_only_its_partition_after_a_skip(s: Stage) -> None:
    s.declare("stream")
    s.call("PUT", POINT, {"partitions": 4})
    s.publish("", key="a", until=str(s.gate))
    s.start("subscribe").says(1, "begin", "id")
    s.call("POST", POINT + "/skip", {"offset": 0})
    eventually(lambda: s.point()["members"])  # it has joined again, and taken all partitions
    other = s.start("subscribe")
    for key in "bcdefghijklm":
        s.publish("", key=key)
    eventually(lambda: other.said("end", "id"))
    s.gate.touch()
    eventually(lambda: s.point()["lag"] == 0)


def a_standby_replaces_a_disconnected_reader(s: Stage) -> None:
    s.declare("stream")
    s.call("PUT", POINT, {"singleActive": True})
    ids = s.publish("", until=str(s.gate))
    hung = s.start("subscribe")
    hung.says(1, "begin", "id")
    [member] = s.point()["members"]
    standby = s.start("subscribe")
    s.call("POST", "queues/{name}/consumers/disconnect", {"consumer": member["member"]})
    assert standby.says(1, "begin", "id") == ids
    s.gate.touch()
    assert hung.process.wait(60) != 0
    eventually(lambda: s.point()["lag"] == 0)


@pytest.mark.parametrize(
    "scenario",
    [
        a_late_commit_does_not_undo_a_reset,
        a_late_failure_does_not_undo_a_reset,
        a_group_backs_off_stops_and_skips,
        a_skip_ends_the_backoff,
        a_key_stays_with_its_handler_through_a_split,
        a_hung_handler_keeps_only_its_partition_after_a_skip,
        a_standby_replaces_a_disconnected_reader,
    ],
)
def test_points(scenario: Callable[[Stage], None], broker: Broker, name: str, tmp_path: Path) -> None:
    together(scenario, [Stage(client, broker, name, tmp_path) for client in CLIENTS])


def test_a_disconnected_reader_notices_a_reset(broker: Broker, name: str, tmp_path: Path) -> None:
    """The point is at the same offset as before, so only its generation shows the reset."""

    def restart() -> None:
        broker.process.terminate()
        broker.process.wait()
        broker.start()

    def scenario(s: Stage) -> None:
        s.declare("stream")
        ids = s.publish("", "")
        reader = s.start("subscribe", manual=True)
        reader.says(2, "end", "id")
        reader.freeze()
        all_suspended.wait(60)
        s.call("POST", POINT + "/reset", {"from": "earliest"})
        reader.process.send_signal(signal.SIGCONT)
        assert reader.says(4, "end", "id") == ids + ids

    all_suspended = Barrier(len(CLIENTS), restart)
    together(scenario, [Stage(client, broker, name, tmp_path) for client in CLIENTS])
