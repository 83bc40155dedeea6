"""The scenarios of the client contract for replication points: resets, filters, splits and the failure policy."""

from __future__ import annotations

import json
import re
import signal
import time
from collections.abc import Callable
from pathlib import Path
from threading import Barrier, Event

import psycopg
import pytest
from conftest import Broker
from network import response
from test_contract import CLIENTS, Stage, eventually, together

import leat

POINT = "streams/{name}/points/p"


def a_rolling_deployment_handles_each_message_once(s: Stage) -> None:
    """With the defaults, the point begins at the earliest message, and is single-active."""
    s.declare("stream")
    ids = s.publish(*[""] * 20)
    old = s.start("subscribe")
    old.says(20, "end", "id")
    new = s.start("subscribe")
    eventually(lambda: "waiting as a standby" in new.err.read_text())
    ids += s.publish(*[""] * 20)
    old.says(21, "end", "id")
    old.stop()
    ids += s.publish("")
    eventually(lambda: ids[-1] in new.said("end", "id"))
    assert old.said("end", "id") + new.said("end", "id") == ids


def a_point_at_the_earliest_message_begins_when_its_reader_comes(s: Stage) -> None:
    s.declare("stream", retention={"messages": 2})
    s.call("PUT", POINT, {})
    s.call("POST", POINT + "/reset", {"from": "earliest"})
    ids = s.publish(*[""] * 5)
    eventually(lambda: s.point()["next"] == 3)
    assert s.start("subscribe").says(2, "end", "id") == ids[3:]


def a_reconnect_does_not_recreate_a_deleted_point(s: Stage, declared: bool = False) -> None:
    """The new point would begin after the messages that the reader has received, whether or not it has handled them."""
    s.declare("stream")
    if declared:
        s.call("PUT", POINT, {})
    ids = s.publish("", "")
    network = s.network()
    reader = s.start("subscribe", manual=True, url=network.url)
    reader.says(2, "end", "id")
    network.open.clear()
    network.cut()
    s.call("DELETE", POINT)
    network.open.set()
    assert reader.process.wait(60) != 0 and "lost in a restore" in reader.out.read_text() + reader.err.read_text()
    assert s.start("subscribe").says(2, "end", "id") == ids


def a_reconnect_does_not_recreate_a_declared_point(s: Stage) -> None:
    a_reconnect_does_not_recreate_a_deleted_point(s, declared=True)


def a_late_commit_does_not_undo_a_reset(s: Stage) -> None:
    s.declare("stream")
    s.publish("")
    s.publish("commit", until=str(s.gate))
    reader = s.start("subscribe", manual=True)
    reader.says(2, "begin", "id")
    s.pause(reader)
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


def a_paused_reader_starts_no_handler(s: Stage, **options: object) -> None:
    s.declare("stream")
    ids = s.publish(*[""] * 20, until=str(s.gate))
    reader = s.start("subscribe", **options)
    reader.says(1, "begin", "id")
    s.pause(reader)
    s.gate.touch()
    s.api.wait_for_point(s.channel, "p", 0, wait=30)
    assert reader.said("begin", "id") == ids[:1]
    s.resume()
    assert reader.says(20, "end", "id") == ids


def a_paused_member_starts_no_handler(s: Stage) -> None:
    a_paused_reader_starts_no_handler(s, partitions=2, concurrency=4)


def a_paused_reader_forgets_what_is_erased(s: Stage, **options: object) -> None:
    """Its first handler outlasts the pause, and is not repeated."""
    s.declare("stream")
    ids = s.publish("", key="a", until=str(s.gate)) + s.publish("", "throw", "", key="a")
    reader = s.start("subscribe", **options)
    reader.says(1, "begin", "id")
    s.pause(reader)
    s.api.call("POST", "/v1/erase", {"messageIds": [ids[2]]})
    s.resume()
    s.gate.touch()
    assert reader.says(4, "end", "id") == ids
    eventually(lambda: s.point()["lag"] == 0)
    assert reader.said("begin", "id") == ids


def a_paused_member_forgets_what_is_erased(s: Stage) -> None:
    a_paused_reader_forgets_what_is_erased(s, partitions=2, concurrency=4)


def a_pause_holds_back_a_retry(s: Stage) -> None:
    s.declare("stream")
    s.call("PUT", POINT, {"from": "earliest"})
    s.call("PATCH", POINT, {"maxAttempts": 100, "retry": {"strategy": "fixed", "baseDelay": "3s", "jitter": 0}})
    _, later = s.publish("throw", "")
    paused = Event()

    def respond_after_the_pause(request: bytes) -> bytes | None:
        if b"/points/p/fail" not in request:
            return None
        outcome = s.call("POST", POINT + "/fail", json.loads(request.partition(b"\r\n\r\n")[2]))
        paused.wait(60)
        return response(200, json.dumps(outcome).encode(), "Content-Type: application/json")

    network = s.network()
    network.respond = respond_after_the_pause
    reader = s.start("subscribe", report=True, url=network.url)
    eventually(lambda: s.point().get("retrying"))
    s.pause(reader)
    paused.set()
    attempts = reader.said("begin", "id")
    time.sleep(3.5)  # longer than the backoff
    assert reader.said("begin", "id") == attempts and not reader.ended()
    s.call("POST", POINT + "/skip", {"offset": 0})
    s.resume()
    assert reader.says(1, "end", "id") == [later] and reader.said("begin", "id") == [*attempts, later]


def a_group_backs_off_stops_and_skips(s: Stage) -> None:
    s.declare("stream")
    s.call("PUT", POINT, {"from": "earliest", "partitions": 2})
    s.call("PATCH", POINT, {"maxAttempts": 2, "retry": {"baseDelay": "500ms", "jitter": 0}})
    ids = s.publish("", key="a") + s.publish("throw", "", key="b")
    reader = s.start("subscribe", report=True)
    assert reader.process.wait(60) != 0
    *_, first, second = reader.said("begin", "at")
    assert reader.said("begin", "id") == [ids[0], ids[1], ids[1]] and second - first >= 0.49
    generation = s.point()["generation"]
    reader = s.start("subscribe", report=True)
    eventually(lambda: s.point()["generation"] != generation)  # its one try has failed
    s.call("POST", POINT + "/skip", {"offset": 1})
    eventually(lambda: s.point()["lag"] == 0)
    assert [id for id in reader.said("begin", "id") if id != ids[0]] == ids[1:]
    with pytest.raises(leat.Error, match="has skipped offset 1"):
        s.api.wait_for_point(s.channel, "p", 1)


def a_wait_fails_for_a_parked_or_skipped_message(s: Stage) -> None:
    s.declare("stream")
    s.api.declare(s.channel + ".parked")
    s.publish("", "", "")
    s.call("PUT", POINT, {})
    s.call("PATCH", POINT, {"maxAttempts": 1, "parkIn": s.channel + ".parked"})
    s.call("POST", POINT + "/fail", {"offset": 0, "reason": "no order 7"})
    s.call("POST", POINT + "/skip", {"offset": 1})
    s.call("POST", POINT + "/commit", {"offset": 2})
    outcomes = s.start("wait").says(3, "waited", "outcome")
    assert outcomes == ["not_processed: parked", "not_processed: skipped", "committed"]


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
    eventually(lambda: "waiting as a standby" in standby.err.read_text())
    assert "now active" not in standby.err.read_text()
    s.call("POST", "queues/{name}/consumers/disconnect", {"consumer": member["member"]})
    assert standby.says(1, "begin", "id") == ids and "now active" in standby.err.read_text()
    eventually(lambda: "disconnected by an operator" in hung.err.read_text())
    s.gate.touch()
    assert hung.process.wait(60) != 0
    eventually(lambda: s.point()["lag"] == 0)


def a_disconnect_ends_the_backoff(s: Stage) -> None:
    s.declare("stream")
    s.call("PUT", POINT, {"singleActive": True})
    s.call("PATCH", POINT, {"retry": {"baseDelay": "1h", "maxDelay": "1h"}})
    ids = s.publish("throw", "")
    reader = s.start("subscribe", report=True)
    eventually(lambda: s.point().get("retrying"))
    s.call("POST", "queues/{name}/consumers/disconnect", {"consumer": s.point()["members"][0]["member"]})
    assert reader.process.wait(60) != 0 and "consumer_disconnected" in reader.err.read_text()
    assert reader.said("begin", "id") == ids[:1] and s.point()["next"] == 0


def a_member_without_a_connection_starts_no_handler(s: Stage) -> None:
    s.declare("stream")
    s.call("PUT", POINT, {"singleActive": True})
    ids = s.publish("", until=str(s.gate)) + s.publish(*[""] * 20)
    network = s.network()
    old = s.start("subscribe", url=network.url)
    old.says(1, "begin", "id")
    network.respond = lambda _: response(502)
    network.cut()
    eventually(lambda: "connecting again" in old.err.read_text())
    s.gate.touch()
    old.says(1, "end", "id")
    successor = s.start("subscribe")
    assert successor.says(len(ids), "end", "id") == ids
    successor.stop()
    network.respond = lambda _: None
    later = s.publish("")
    assert old.says(2, "end", "id") == ids[:1] + later


def a_reconnect_repeats_nothing(s: Stage, **options: object) -> None:
    """The broker gets no ack, so it sends everything again, and one handler outlasts the connection."""
    s.declare("stream")
    lost = s.gate.with_suffix(".lost")
    ids = s.publish("", "", key="a", until=str(lost)) + s.publish("", "", key="b", until=str(s.gate))
    ids += s.publish("", key="a")
    network = s.network()
    reader = s.start("subscribe", url=network.url, **options)
    reader.says(1, "begin", "id")
    network.forget()
    lost.touch()
    eventually(lambda: ids[2] in reader.said("begin", "id"))
    network.subscribed.clear()
    network.cut()
    assert network.subscribed.wait(60)
    s.gate.touch()
    s.api.wait_for_point(s.channel, "p", 4, wait=30)
    assert sorted(reader.said("begin", "id")) == ids


def a_reconnect_repeats_no_batch(s: Stage) -> None:
    a_reconnect_repeats_nothing(s, batch=2, report=True)


def a_reconnect_repeats_no_concurrent_handler(s: Stage) -> None:
    a_reconnect_repeats_nothing(s, concurrency=2)


def a_reconnect_repeats_a_failed_message(s: Stage) -> None:
    s.declare("stream")
    s.call("PUT", POINT, {"singleActive": True})
    ids = s.publish("") + s.publish("throw", until=str(s.gate)) + s.publish("")
    network = s.network()
    reader = s.start("subscribe", report=True, url=network.url)
    reader.says(2, "begin", "id")
    network.subscribed.clear()
    network.cut()
    assert network.subscribed.wait(60)
    s.gate.touch()
    assert reader.says(3, "begin", "id")[:3] == [*ids[:2], ids[1]]


def a_manual_commit_outlasts_a_reconnect(s: Stage) -> None:
    s.declare("stream")
    s.call("PUT", POINT, {"singleActive": True})
    s.publish("commit", "commit", until=str(s.gate))
    network = s.network()
    reader = s.start("subscribe", manual=True, url=network.url)
    reader.says(1, "begin", "id")
    held = """select p.lease from leat.point_cursors p join leat.channels c on c.id = p.channel_id
        where c.name = %s and (p.owner).joined > 0"""
    with psycopg.connect(s.database, autocommit=True) as connection:
        before = connection.execute(held, [s.channel]).fetchone()
        network.cut()
        eventually(lambda: connection.execute(held, [s.channel]).fetchone() not in (None, before))
    s.gate.touch()
    eventually(lambda: s.point()["next"] == 2 or reader.ended())
    reader.stop()


def a_member_stops_cleanly_just_after_a_split(s: Stage) -> None:
    s.declare("stream")
    s.call("PUT", POINT, {"singleActive": True})
    s.publish("", "")
    reader = s.start("subscribe")
    reader.says(2, "end", "id")
    with psycopg.connect(s.database, autocommit=True) as connection:  # as at another broker: this one learns of it late
        connection.execute("select leat_core.share_point(%s, 'p', 2, null, 'test')", [s.channel])
    reader.stop()


def failed_attempts_and_parked_messages_are_logged(s: Stage) -> None:
    s.declare("stream")
    s.api.declare(s.channel + ".parked")
    s.call("PUT", POINT, {})
    s.call("PATCH", POINT, {"maxAttempts": 2, "parkIn": s.channel + ".parked", "retry": {"baseDelay": "20ms"}})
    s.publish("throw", "")
    reader = s.start("subscribe", report=True)
    reader.says(1, "end", "id")
    log = reader.err.read_text()
    about = [line for line in log.splitlines() if re.search(r"point.p\b.*offset.0", line)]
    assert [re.findall("failed|parked", line)[0] for line in about] == ["failed", "failed", "parked"]
    assert "no order 7" in log


def a_reconnect_before_the_first_message_skips_nothing(s: Stage) -> None:
    s.declare("stream")
    for _ in range(2):  # at offset 0, and at a later one
        network = s.network()
        network.rewrite = lambda request: request.replace(b"from=earliest", b"from=latest")
        reader = s.start("subscribe", point="", url=network.url)
        assert network.subscribed.wait(60)
        network.open.clear()
        network.cut()
        ids = s.publish("")
        network.open.set()
        assert reader.says(1, "end", "id") == ids


@pytest.mark.parametrize(
    "scenario",
    [
        a_rolling_deployment_handles_each_message_once,
        a_point_at_the_earliest_message_begins_when_its_reader_comes,
        a_reconnect_does_not_recreate_a_deleted_point,
        a_reconnect_does_not_recreate_a_declared_point,
        a_late_commit_does_not_undo_a_reset,
        a_late_failure_does_not_undo_a_reset,
        a_paused_reader_starts_no_handler,
        a_paused_member_starts_no_handler,
        a_paused_reader_forgets_what_is_erased,
        a_paused_member_forgets_what_is_erased,
        a_pause_holds_back_a_retry,
        a_group_backs_off_stops_and_skips,
        a_wait_fails_for_a_parked_or_skipped_message,
        a_skip_ends_the_backoff,
        a_key_stays_with_its_handler_through_a_split,
        a_hung_handler_keeps_only_its_partition_after_a_skip,
        a_standby_replaces_a_disconnected_reader,
        a_disconnect_ends_the_backoff,
        a_member_without_a_connection_starts_no_handler,
        a_reconnect_repeats_nothing,
        a_reconnect_repeats_no_batch,
        a_reconnect_repeats_no_concurrent_handler,
        a_reconnect_repeats_a_failed_message,
        a_manual_commit_outlasts_a_reconnect,
        a_member_stops_cleanly_just_after_a_split,
        failed_attempts_and_parked_messages_are_logged,
        a_reconnect_before_the_first_message_skips_nothing,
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
