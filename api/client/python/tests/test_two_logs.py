"""The contract's scenarios for the keys of an inbox, and for a second database. See test_contract.py.

With the order "apply", the handler inserts the message's id into the table applied through an inbox, by the header
"business" if there is one. Then it fails once. With "forward", it publishes in a transaction of the job's database.
"""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest
from conftest import Broker
from test_contract import CLIENTS, Stage, eventually, together
from test_projections import ReadModel

import leat

INBOX = """create table {0}.leat_inbox (consumer text not null, message text not null,
        at timestamptz not null default clock_timestamp(), primary key (consumer, message));
    grant select, insert on {0}.leat_inbox to {0}; revoke create on schema {0} from {0}"""
"""as release 1.4.0 made it, for a role that cannot change it"""
APPLIED = "select id from {0}.applied order by n"


@pytest.fixture(scope="module")
def second() -> Iterator[Broker]:
    broker = Broker()
    yield broker
    broker.close()


def beside(s: Stage, broker: Broker, suffix: str = "") -> Stage:
    """Returns a stage for another broker or channel, whose drivers end with those of s."""
    other = Stage(s.client, broker, "", s.folder)
    other.channel, other.drivers = s.channel + suffix, s.drivers
    s.closing.callback(other.api.close)
    return other


def a_queue_and_a_stream_move_under_traffic(s: Stage, second: Broker) -> None:
    streams, queues = [s, beside(s, second)], [beside(s, broker, ".fifo") for broker in (s.broker, second)]
    bills, totals = ReadModel(s), ReadModel(s)
    streams[1].declare("stream")
    for queue in queues:
        queue.declare(mode="fifo")
    # These rows stand for all that release 1.4.0 has processed in the first log. They cover the ids of the second.
    streams[0].publish(*[""] * 500)
    s.call("PUT", "streams/{name}/points/p", {"from": "latest"})
    [processed] = queues[0].publish("apply", key="k")
    bills.sql(INBOX)
    bills.sql(f"insert into {{0}}.leat_inbox select 'billing', generate_series(1, {processed})")
    worker, projector = queues[0].start("consume", database=bills.url), totals.run()

    def produce(side: int) -> tuple[list[int], list[int]]:
        sent = [(*queues[side].publish("apply", key="k"), *streams[side].publish("", key="k")) for _ in range(8)]
        return [order for order, _ in sent], [event for _, event in sent]

    orders, events = produce(0)
    with ThreadPoolExecutor() as producer:
        later = producer.submit(produce, 1)  # the producers move first, and the consumers when they have caught up
        assert not queues[0].dead_letters() and totals.applied() == events
        worker.stop()
        projector.stop()
        queues[1].start("consume", database=bills.url)
        projector = streams[1].start("project", database=totals.url)
        assert projector.process.wait(60) != 0 and "delete these offsets" in projector.err.read_text()
        totals.sql("delete from {0}.leat_offsets where point = 'p'")
        streams[1].start("project", database=totals.url)
    new_orders, new_events = later.result()
    assert max(new_orders) < processed and not queues[1].dead_letters()
    assert bills.sql(APPLIED) == orders + new_orders
    eventually(lambda: len(totals.sql(APPLIED)) >= len(events + new_events))
    assert totals.sql(APPLIED) == events + new_events


def a_cause_of_another_log_is_not_looked_up(s: Stage, second: Broker) -> None:
    other = beside(s, second)
    s.declare()
    other.declare()
    [cause] = other.publish("forward")
    other.start("consume", database=s.database).says(1, "end", "id")
    [effect] = s.call("GET", "queues/{name}/messages")["messages"]
    foreign = {"leat-foreign-causes": f"{cause}@{other.api.call('GET', '/v1/log/identity')['id']}"}
    automatic = (
        s.client != "typescript" or subprocess.run(["node", "-e", "process.getBuiltinModule.name"]).returncode == 0
    )
    assert "causedBy" not in effect and effect["headers"] == {"n": 1, **(foreign if automatic else {})}
    with psycopg.connect(s.database) as db:
        actor = "select actor = 'sql:' || session_user || '/billing-v42' from leat.events where position = %s"
        assert db.execute(actor, [effect["messageId"]]).fetchall() == [(True,)]


def readers_notice_that_their_url_has_another_log(s: Stage, second: Broker) -> None:
    streams, queues = [s, beside(s, second)], [beside(s, broker, ".q") for broker in (s.broker, second)]
    for stream, queue in zip(streams, queues, strict=True):
        stream.declare("stream")
        stream.publish("")
        queue.declare()
    network = s.network()
    reader, worker = s.start("subscribe", url=network.url), queues[0].start("consume", url=network.url, concurrency=2)
    queues[0].publish("", until=str(s.gate))
    reader.says(1, "end", "id")
    worker.says(1, "begin", "id")
    network.port = second.port
    network.cut()
    assert reader.process.wait(60) != 0 and "wrong_log" in reader.err.read_text()
    assert not streams[1].call("GET", "streams/{name}/points")["points"]
    queues[1].publish("")
    assert not queues[1].dead_letters()
    s.gate.touch()
    queues[1].publish("")
    assert not queues[1].dead_letters()
    worker.stop()
    assert "not settled" not in worker.err.read_text(), "the receipt of the first log was not sent"


def a_recalled_message_is_processed_once_more(s: Stage, _: Broker) -> None:
    def republish(**more: object) -> int:
        before = len(set(worker.said("end", "id")))
        s.api.call("POST", "/v1/republishes", {"source": queue.channel, "target": queue.channel, **more})
        return settled(before + 1)

    def settled(count: int) -> int:
        eventually(lambda: len(set(worker.said("end", "id"))) >= count)
        assert not queue.dead_letters()
        return len(model.sql(APPLIED))

    model, queue = ReadModel(s), beside(s, s.broker, ".q")
    queue.declare()
    [order] = queue.publish("apply", explicit=True)  # Go's Once cannot tell an id from a key, but OnceDelivery can
    worker = queue.start("consume", database=model.url)
    assert settled(1) == 1 and "--again" not in worker.err.read_text()
    [keyed] = queue.publish("apply", business=str(order))
    assert settled(2) == 2, "a business key is not the message with that id"
    assert republish(ids=[order], again=False) == 2 and "--again" in worker.err.read_text()
    assert republish(ids=[keyed], again=False) == 2 and worker.err.read_text().count("--again") == 2
    assert [republish(ids=[id], skipRecalled=False) for id in (order, order, keyed)] == [3, 4, 5]
    model.sql("alter table {0}.leat_inbox owner to current_user; grant insert on {0}.leat_inbox to {0}")
    queue.publish("apply")
    eventually(lambda: "permission denied" in worker.err.read_text())
    assert len(model.sql(APPLIED)) == 5, "without SELECT, the inbox could take the message for one of another log"


@pytest.mark.parametrize(
    "scenario",
    [
        a_queue_and_a_stream_move_under_traffic,
        a_cause_of_another_log_is_not_looked_up,
        readers_notice_that_their_url_has_another_log,
        a_recalled_message_is_processed_once_more,
    ],
)
def test_two_logs(
    scenario: Callable[[Stage, Broker], None], broker: Broker, second: Broker, name: str, tmp_path: Path
) -> None:
    together(lambda s: scenario(s, second), [Stage(client, broker, name, tmp_path) for client in CLIENTS])


def test_a_snapshot_of_another_log_is_ignored(broker: Broker, second: Broker, name: str) -> None:
    with leat.Client(broker.url) as old, leat.Client(second.url) as new:
        for client in old, new:
            client.declare(name, kind="stream", policy={"versioned": True})
            client.append(name, "ann", 1, 2, expected_version=0)
        history = old.load(name, "ann")
        snapshot = leat.Snapshot(history.version, 3, history.basis)
        assert old.load(name, "ann", snapshot=snapshot).snapshot
        moved = new.load(name, "ann", snapshot=snapshot)
        assert not moved.snapshot and len(moved.messages) == 2
        assert "" != moved.messages[0].log != history.messages[0].log
