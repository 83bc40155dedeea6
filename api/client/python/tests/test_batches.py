"""The contract's scenarios for batch handlers of queues that fail as a whole. See test_contract.py.

With the option "whole", a driver's handler fails for its whole batch at the first message that fails.

A worker prefetches 20 messages. Scenarios that assert the sizes of two rounds have at most 10, so that the second round
arrives at once, even if the broker still counts the first.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from conftest import Broker
from test_contract import CLIENTS, QUICK, Driver, Stage, eventually, together

IN_STEP = {**QUICK, "jitter": 0}
ON_REQUEST = {"baseDelay": "1h", "maxDelay": "1h", "jitter": 0}


def fail_once(s: Stage, count: int) -> None:
    """Makes the waiting messages fail together, as in an outage."""
    receipts = [d["receipt"] for d in s.call("POST", "queues/{name}/poll", {"max": count})["deliveries"]]
    s.call("POST", "queues/{name}/nack", {"receipts": receipts, "delay": "0s"})
    eventually(lambda: s.call("GET", "channels/{name}")["counts"]["ready"] == count)


def sizes(s: Stage, worker: Driver) -> list[int]:
    """Returns the sizes of the worker's batches, once it has settled all messages that are due."""

    def idle() -> bool:
        counts = s.call("GET", "channels/{name}")["counts"]
        return not counts["ready"] + counts["inFlight"]

    eventually(idle)
    return worker.said("batch", "size")


def only_the_message_at_fault_dies(s: Stage, mode: str = "standard") -> None:
    s.declare(mode=mode, maxDeliveries=2, retry=IN_STEP)
    s.publish("", "", "", key="a")
    _, poison = s.publish("", "throw", key="b")
    s.publish("", "", "", key="c")
    worker = s.start("consume", batch=10, whole=True)
    assert [letter["messageId"] for letter in s.dead_letters()] == [poison]
    assert worker.said("batch", "size")[0] > 1 and worker.said("begin", "id").count(poison) == 2


def only_the_key_at_fault_is_blocked(s: Stage) -> None:
    only_the_message_at_fault_dies(s, mode="fifo")


def endless_retries_hold_up_no_other_message(s: Stage) -> None:
    s.declare(maxDeliveries=0, retry=IN_STEP)
    _, *sound = s.publish("throw", "", "", "")
    worker = s.start("consume", batch=10, whole=True)
    assert sorted(worker.says(3, "end", "id")) == sound


def batches_of_retries_double(s: Stage) -> None:
    s.declare(retry=ON_REQUEST)
    s.publish("", "", "", "throw", *[""] * 12)
    fail_once(s, 16)
    worker = s.start("consume", batch=8, whole=True)
    assert sizes(s, worker) == [1, 2, 4, 1, 2, 4, 2]  # the third call fails


def a_batch_error_is_no_failed_batch(s: Stage) -> None:
    s.declare(retry=ON_REQUEST)
    s.publish(*["throw"] * 12)
    fail_once(s, 12)
    assert sizes(s, s.start("consume", batch=4)) == [1, 2, 4, 4, 1]


def a_snooze_is_no_failed_batch(s: Stage) -> None:
    s.declare(retry=ON_REQUEST)
    s.publish("", "compose", *[""] * 10, error="snooze")
    fail_once(s, 12)
    assert sizes(s, s.start("consume", batch=4, whole=True)) == [1, 2, 2, 4, 3]


def an_outage_takes_few_calls(s: Stage) -> None:
    s.declare(retry=ON_REQUEST)
    s.publish("down", "throw", *["down"] * 8, gate=str(s.gate))
    fail_once(s, 10)
    worker = s.start("consume", batch=3, whole=True)
    during = sizes(s, worker)
    assert during == [1, 1, 1, 3, 1, 3]
    s.gate.touch()
    s.call("POST", "queues/{name}/retry", {})
    assert sizes(s, worker) == [*during, 1, 3, 1, 2, 3]  # the second call fails, which ends the outage


def retry_now(s: Stage, worker: Driver, **selection: str) -> list[int]:
    """Makes retries due, and returns the sizes of their batches."""
    before = len(sizes(s, worker))
    s.call("POST", "queues/{name}/retry", selection)
    return sizes(s, worker)[before:]


def retries_behind_poison(s: Stage, first_attempt: int, success: bool) -> list[int]:
    """Returns the sizes of the batches in which a poison message and then four healthy ones are retried.

    Before that, the poison message fails alone four times. With success, another call succeeds after the first of them.
    """
    s.declare(maxDeliveries=20, retry=ON_REQUEST)
    s.publish("throw", key="poison")
    for _ in range(1, first_attempt):
        fail_once(s, 1)
    worker = s.start("consume", batch=4, whole=True)
    assert sizes(s, worker) == [1]
    if success:
        s.publish("")
    for _ in range(3):
        assert retry_now(s, worker) == [1]
    s.publish(*["down"] * 4, key="healthy", gate=str(s.gate))
    assert sizes(s, worker)[-1] == 4
    s.gate.touch()
    return retry_now(s, worker, routingKey="poison") + retry_now(s, worker, routingKey="healthy")


def known_poison_is_no_outage(s: Stage) -> None:
    assert retries_behind_poison(s, first_attempt=2, success=True) == [1, 1, 2, 1]


def no_full_batch_follows_known_poison_in_an_outage(s: Stage) -> None:
    assert retries_behind_poison(s, first_attempt=1, success=True) == [1, 1, 3]  # attempts 2 to 4 count as an outage


def no_poison_is_known_without_a_success(s: Stage) -> None:
    assert retries_behind_poison(s, first_attempt=5, success=False) == [1, 4]


def an_option_keeps_retries_in_full_batches(s: Stage) -> None:
    s.declare(maxDeliveries=3, retry=ON_REQUEST)
    s.publish(*["throw"] * 8)
    fail_once(s, 8)
    worker = s.start("consume", batch=4, whole=True, fullRetryBatches=True)
    assert sizes(s, worker) == [4, 4]
    s.call("POST", "queues/{name}/retry", {})
    assert sizes(s, worker) == [4, 4, 4, 4] and len(s.dead_letters()) == 8


def event_of(s: Stage, message: int, kind: str) -> Any:
    [event] = [e for e in s.api.call("GET", f"/v1/messages/{message}/history")["events"] if e["kind"] == kind]
    return event


def due_times(s: Stage, messages: list[int]) -> set[str]:
    return {event_of(s, message, "message.retried")["dueAt"] for message in messages}


def a_full_batch_becomes_due_together(s: Stage) -> None:
    s.declare(retry={**ON_REQUEST, "jitter": 0.2})
    failed = s.publish(*["throw"] * 8)
    assert sizes(s, s.start("consume", batch=8, whole=True, fullRetryBatches=True)) == [8]
    assert len(due_times(s, failed)) == 1


def a_shared_nack_follows_the_acks_of_all_its_keys(s: Stage) -> None:
    s.declare(mode="fifo", retry={**ON_REQUEST, "jitter": 0.2})
    [other] = s.publish("down", key="a", gate=str(s.gate))
    [first] = s.publish("throw", key="b")
    acked, second = s.publish("", "throw", key="c")
    assert sizes(s, s.start("consume", batch=8, fullRetryBatches=True)) == [4]
    assert event_of(s, acked, "message.acked")["position"] < event_of(s, second, "message.retried")["position"]
    assert len(due_times(s, [other, first])) == 2, "different errors share no nack"
    if s.client in ("go", "typescript"):  # Python sends the nack of key b ahead
        assert len(due_times(s, [first, second])) == 1


def an_option_isolates_retries(s: Stage) -> None:
    s.declare(maxDeliveries=3, retry=ON_REQUEST)
    ids = s.publish(*["throw"] * 4, *[""] * 6)
    worker = s.start("consume", batch=10, whole=True, isolateRetries=True)
    assert sizes(s, worker) == [10]
    assert retry_now(s, worker) == [1] * 10
    assert worker.said("end", "id") == ids[4:]
    assert retry_now(s, worker) == [1] * 4
    assert "last attempts keep failing" not in worker.err.read_text()


def the_options_exclude_each_other(s: Stage) -> None:
    s.declare()
    worker = s.start("consume", batch=10, fullRetryBatches=True, isolateRetries=True)
    eventually(worker.ended)
    assert "not both" in worker.err.read_text()


def last_attempts_that_fail_alone_cause_one_warning(s: Stage) -> None:
    option = {"go": "FullRetryBatches", "typescript": "fullRetryBatches"}.get(s.client, "full_retry_batches")
    s.declare(maxDeliveries=5, retry=IN_STEP)
    s.publish("throw")
    worker = s.start("consume", batch=4, whole=True)
    assert len(s.dead_letters()) == 1 and option not in worker.err.read_text(), "one poison message is no outage"
    s.publish(*["throw"] * 6)
    assert len(s.dead_letters()) == 7 and worker.err.read_text().count(option) == 1


def a_last_attempt_shares_no_batch(s: Stage) -> None:
    s.declare(maxDeliveries=2, retry=IN_STEP)
    *_, poison = s.publish(*[""] * 11, "throw")
    fail_once(s, 12)
    s.start("consume", batch=4, whole=True)
    assert [letter["messageId"] for letter in s.dead_letters()] == [poison]


def circuits(s: Stage, field: str) -> list[object]:
    """Returns a field of each circuit that is not closed."""
    return [circuit[field] for circuit in s.api.call("GET", "/v1/circuits", channel=s.channel)["circuits"]]


def block_keys(s: Stage, *orders: str, failed_probes: int) -> list[int]:
    """Gives each message a key of its own, fails it and some of its probes, and waits until all next probes are due."""
    s.declare(mode="fifo", maxDeliveries=1, circuit={"coolDown": "100ms"})
    ids = [s.publish(do, key=f"key-{n}", gate=str(s.gate))[0] for n, do in enumerate(orders)]
    for _ in range(1 + failed_probes):
        deliveries = s.call("POST", "queues/{name}/poll", {"max": len(orders)})["deliveries"]
        assert len(deliveries) == len(orders)
        s.call("POST", "queues/{name}/nack", {"receipts": [d["receipt"] for d in deliveries]})
        eventually(lambda: circuits(s, "state") == ["halfOpen"] * len(orders))
    return ids


def a_poison_probe_keeps_no_other_key_blocked(s: Stage) -> None:
    block_keys(s, "throw", "", "", "", failed_probes=0)
    worker = s.start("consume", batch=10, whole=True)
    eventually(lambda: circuits(s, "routingKey") == ["key-0"])
    assert worker.said("batch", "size")[:5] == [4, 1, 1, 1, 1]


def probes_share_batches_during_an_outage(s: Stage) -> None:
    block_keys(s, *["down"] * 10, failed_probes=1)
    worker = s.start("consume", batch=3, whole=True)
    assert worker.says(6, "batch", "size")[:6] == [1, 1, 1, 3, 1, 3]
    s.gate.touch()
    eventually(lambda: not circuits(s, "state"))


def poison_probes_are_no_endless_outage(s: Stage) -> None:
    *_, sound, _, other, _ = block_keys(s, *["throw"] * 5, "", "throw", "", "throw", failed_probes=1)
    s.start("consume", batch=10, whole=True)
    eventually(lambda: not {"key-5", "key-7"}.intersection(circuits(s, "routingKey")))
    for id in sound, other:
        kinds = [event["kind"] for event in s.api.call("GET", f"/v1/messages/{id}/history")["events"]]
        assert 3 <= kinds.count("message.delivered") <= 7, "two before the worker, at most four shared calls, one alone"


def the_option_keeps_probes_in_full_batches(s: Stage) -> None:
    block_keys(s, *[""] * 6, failed_probes=1)
    worker = s.start("consume", batch=3, whole=True, fullRetryBatches=True)
    assert worker.says(2, "batch", "size") == [3, 3]


def a_lost_lease_costs_the_rest_of_its_batch_no_attempt(s: Stage) -> None:
    s.declare(maxDeliveries=1, lease="5m")
    worker = s.start("consume", batch=2, whole=True)
    s.warm_up()
    lost, other = s.publish("hang", "", gate=str(s.gate))
    worker.says(2, "begin", "id")
    assert worker.said("batch", "size") == [1, 2]
    s.api.call("DELETE", "/v1/queues/{name}/messages/{id}", name=s.channel, id=lost, inFlight="true")
    if s.client == "python":  # a handler in a thread cannot be cancelled
        s.heal()
        s.gate.touch()
    assert not s.dead_letters() and other in worker.said("end", "id")


SCENARIOS = [
    only_the_message_at_fault_dies,
    only_the_key_at_fault_is_blocked,
    endless_retries_hold_up_no_other_message,
    batches_of_retries_double,
    a_batch_error_is_no_failed_batch,
    a_snooze_is_no_failed_batch,
    an_outage_takes_few_calls,
    known_poison_is_no_outage,
    no_full_batch_follows_known_poison_in_an_outage,
    no_poison_is_known_without_a_success,
    an_option_keeps_retries_in_full_batches,
    a_full_batch_becomes_due_together,
    a_shared_nack_follows_the_acks_of_all_its_keys,
    an_option_isolates_retries,
    the_options_exclude_each_other,
    last_attempts_that_fail_alone_cause_one_warning,
    a_last_attempt_shares_no_batch,
    a_poison_probe_keeps_no_other_key_blocked,
    probes_share_batches_during_an_outage,
    poison_probes_are_no_endless_outage,
    the_option_keeps_probes_in_full_batches,
    a_lost_lease_costs_the_rest_of_its_batch_no_attempt,
]


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_batches(scenario: Callable[[Stage], None], broker: Broker, name: str, tmp_path: Path) -> None:
    together(scenario, [Stage(client, broker, name, tmp_path) for client in CLIENTS])
