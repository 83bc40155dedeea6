"""The contract's scenarios for batch handlers of queues that fail as a whole. See test_contract.py.

With the option "whole", a driver's handler fails for its whole batch at the first message that fails.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
from conftest import Broker
from test_contract import CLIENTS, QUICK, Stage, eventually, together

IN_STEP = {**QUICK, "jitter": 0}


def fail_once(s: Stage, count: int) -> None:
    """Makes the waiting messages fail together, as in an outage."""
    receipts = [d["receipt"] for d in s.call("POST", "queues/{name}/poll", {"max": count})["deliveries"]]
    s.call("POST", "queues/{name}/nack", {"receipts": receipts})
    eventually(lambda: s.call("GET", "channels/{name}")["counts"]["ready"] == count)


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


def batches_return_after_an_outage(s: Stage) -> None:
    s.declare(maxDeliveries=3, retry=IN_STEP)
    s.publish(*[""] * 12)
    fail_once(s, 12)
    worker = s.start("consume", batch=4, whole=True)
    assert not s.dead_letters() and worker.said("batch", "size") == [1, 1, 1, 1, 4, 4]


def a_last_attempt_shares_no_batch(s: Stage) -> None:
    s.declare(maxDeliveries=2, retry=IN_STEP)
    *_, poison = s.publish(*[""] * 11, "throw")
    fail_once(s, 12)
    s.start("consume", batch=4, whole=True)
    assert [letter["messageId"] for letter in s.dead_letters()] == [poison]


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
    batches_return_after_an_outage,
    a_last_attempt_shares_no_batch,
    a_lost_lease_costs_the_rest_of_its_batch_no_attempt,
]


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_batches(scenario: Callable[[Stage], None], broker: Broker, name: str, tmp_path: Path) -> None:
    together(scenario, [Stage(client, broker, name, tmp_path) for client in CLIENTS])
