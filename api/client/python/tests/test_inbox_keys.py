"""The contract's scenarios for the key by which an inbox knows a message. See test_contract.py.

With the order "apply", the handler inserts the message's id into the table applied through the inbox "billing". Then it
fails once.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from conftest import Broker
from test_contract import CLIENTS, Stage, eventually, together
from test_projections import ReadModel
from test_two_logs import APPLIED, beside

ONE_ATTEMPT: dict[str, Any] = {"maxDeliveries": 1, "deadLetterKeep": False}


def queue(s: Stage, name: str, **policy: Any) -> Stage:
    declared = beside(s, s.broker, "." + name)
    declared.declare(**policy)
    return declared


def fan_out(s: Stage, *queues: Stage) -> Stage:
    orders = beside(s, s.broker, ".orders")
    s.api.declare(orders.channel, kind="exchange", type="fanout")
    for target in queues:
        s.api.call("PUT", "/v1/links", {"source": orders.channel, "target": target.channel})
    return orders


def reject(queue: Stage) -> None:
    [delivery] = queue.call("POST", "queues/{name}/poll", {"wait": "20s"})["deliveries"]
    queue.call("POST", "queues/{name}/nack", {"receipts": [delivery["receipt"]], "action": "deadLetter"})


def drain(queue: Stage, model: ReadModel) -> int:
    """Returns the number of all effects when a worker has emptied the queue."""
    worker = queue.start("consume", database=model.url)
    eventually(queue.drained)
    worker.stop()
    return len(model.sql(APPLIED))


def in_another_client(queue: Stage) -> Stage:
    other = beside(queue, queue.broker)
    other.client = CLIENTS[CLIENTS.index(queue.client) - 1]
    other.folder = queue.folder / queue.client
    other.folder.mkdir(exist_ok=True)
    return other


def each_queue_has_its_own_copy(s: Stage) -> None:
    model, first, second, third = ReadModel(s), queue(s, "first"), queue(s, "second"), queue(s, "third")
    for target in first, third:
        s.api.call("PUT", "/v1/links", {"source": second.channel, "target": target.channel})
    second.publish("apply")
    assert [drain(first, model), drain(in_another_client(second), model), drain(third, model)] == [1, 2, 3]


def each_failure_is_a_message_of_its_own(s: Stage) -> None:
    model, last = ReadModel(s), queue(s, "last")
    errors = queue(s, "errors", deadLetterTo=last.channel, **ONE_ATTEMPT)
    billing = queue(s, "billing", deadLetterTo=errors.channel, deadLetterKeep=True)
    shipping = queue(s, "shipping", deadLetterTo=errors.channel, deadLetterKeep=False)
    fan_out(s, billing, shipping).publish("apply")
    reject(billing)
    billing.call("POST", "queues/{name}/dead-letters/recover", {"all": True})
    reject(billing)
    reject(shipping)
    errors.call("POST", "queues/{name}/dead-letters/return", {"filter": {"from": shipping.channel}})
    reject(shipping)
    assert drain(errors, model) == 3
    assert not model.sql("select message from {0}.leat_inbox where message like '%.errors'"), "a row that decides nothing"
    assert last.call("POST", "queues/{name}/dead-letters/return", {"all": True})["returned"] == 3
    assert drain(in_another_client(errors), model) == 3, "a returned message keeps its key, in every client"


def a_retry_loop_keeps_the_key(s: Stage) -> None:
    model, shipping = ReadModel(s), queue(s, "shipping")
    orders = fan_out(s, shipping)
    wait = queue(s, "wait", messageTtl="10ms", deadLetterExpired=True, deadLetterTo=orders.channel, deadLetterKeep=False)
    billing = queue(s, "billing", deadLetterTo=wait.channel, **ONE_ATTEMPT)
    fan_out(s, billing).publish("apply")
    workers = [subscriber.start("consume", database=model.url) for subscriber in (billing, shipping)]
    eventually(lambda: all(len(set(worker.said("begin", "id"))) == 2 for worker in workers))
    eventually(lambda: billing.drained() and shipping.drained())
    assert len(model.sql(APPLIED)) == 2


def each_point_parks_its_own_copy(s: Stage) -> None:
    model, last = ReadModel(s), queue(s, "last")
    parking = queue(s, "parking", deadLetterTo=last.channel, **ONE_ATTEMPT)
    s.publish("apply")
    for point in "streams/{name}/points/p", "streams/{name}/points/q":
        s.call("PUT", point, {"from": "earliest"})
        s.call("PATCH", point, {"maxAttempts": 1, "parkIn": parking.channel})
        s.call("POST", point + "/fail", {"offset": 0, "reason": "no order 7"})
    assert drain(parking, model) == 2
    assert last.call("POST", "queues/{name}/dead-letters/return", {"all": True})["returned"] == 2
    assert drain(in_another_client(parking), model) == 2


def a_recalled_parked_copy_stops_the_replay(s: Stage) -> None:
    model, parking = ReadModel(s), queue(s, "parking")
    [origin] = s.publish("apply")
    s.call("PUT", "streams/{name}/points/p", {"from": "earliest"})
    s.call("PATCH", "streams/{name}/points/p", {"maxAttempts": 1, "parkIn": parking.channel})
    s.call("POST", "streams/{name}/points/p/fail", {"offset": 0})
    [copy] = parking.call("POST", "queues/{name}/poll", {"wait": "20s"})["deliveries"]
    parking.call("POST", "queues/{name}/ack", {"receipts": [copy["receipt"]]})
    recall = {"source": parking.channel, "target": parking.channel, "ids": [copy["messageId"]]}
    s.api.call("POST", "/v1/republishes", recall)
    assert drain(parking, model) == 1
    assert model.sql(f"select message from {{0}}.leat_inbox where message = '{origin}@{s.channel}'")


def process_as_in_1_14(queue: Stage, model: ReadModel, action: str) -> int:
    """Writes the rows that this client of release 1.14.0 wrote for the next message, and settles that. Returns its id."""
    [delivery] = queue.call("POST", "queues/{name}/poll", {"wait": "20s"})["deliveries"]
    id, origin = delivery["messageId"], delivery["originMessageId"]
    rows = [str(origin)] if queue.client == "go" else [f"{origin}@{queue.channel}", str(id)]
    if mark := delivery["headers"].get("leat-recall"):
        rows = [f"{rows[0]}#{mark}", rows[0]]
    notes = [f"id:{id}"] if str(id) in rows else []
    values = [f"('billing', '{row}')" for row in rows] + [f"('leat:billing', '{note}')" for note in notes]
    model.sql(f"insert into {{0}}.leat_inbox values {', '.join(values)} on conflict do nothing")
    route, more = ("nack", {"action": action}) if action == "deadLetter" else (action, {})
    queue.call("POST", "queues/{name}/" + route, {"receipts": [delivery["receipt"]], **more})
    return int(id)


def rows_of_1_14_prevent_a_repeat(s: Stage) -> None:
    model, last = ReadModel(s), queue(s, "last")
    errors = queue(s, "errors", deadLetterTo=last.channel, deadLetterKeep=False)
    billing = queue(s, "billing", deadLetterTo=errors.channel, deadLetterKeep=False)
    orders, log = fan_out(s, billing), s.api.call("GET", "/v1/log/identity")["id"]
    model.sql(f"""create table {{0}}.leat_inbox (consumer text not null, message text not null,
            at timestamptz not null default clock_timestamp(), primary key (consumer, message));
        alter table {{0}}.leat_inbox owner to {{0}};
        insert into {{0}}.leat_inbox select 'leat:billing', unnest(array['adopted', 'log:{log}']), '9999-01-01'""")

    def fail(action: str) -> int:
        orders.publish("apply")
        reject(billing)
        return process_as_in_1_14(errors, model, action)

    fail("deadLetter")
    recalled = fail("ack")
    s.api.call("POST", "/v1/republishes", {"source": errors.channel, "target": errors.channel, "ids": [recalled]})
    process_as_in_1_14(errors, model, "release")
    assert drain(errors, model) == 0, "a recalled failure"
    fail("release")
    assert last.call("POST", "queues/{name}/dead-letters/return", {"all": True})["returned"] == 1
    assert drain(errors, model) == 0, "a failure that is delivered again, and one that has come back"
    orders.publish("apply")
    process_as_in_1_14(billing, model, "release")
    orders.publish("apply")
    assert drain(billing, model) == 1, "only the new one of two copies"


@pytest.mark.parametrize(
    "scenario",
    [
        each_queue_has_its_own_copy,
        each_failure_is_a_message_of_its_own,
        a_retry_loop_keeps_the_key,
        each_point_parks_its_own_copy,
        a_recalled_parked_copy_stops_the_replay,
        rows_of_1_14_prevent_a_repeat,
    ],
)
def test_inbox_keys(scenario: Callable[[Stage], None], broker: Broker, name: str, tmp_path: Path) -> None:
    together(scenario, [Stage(client, broker, name, tmp_path) for client in CLIENTS])
