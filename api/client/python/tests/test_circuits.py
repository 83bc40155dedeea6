"""A scenario for all clients, as in test_contract.py: repairs behind the circuit of a FIFO key."""

from __future__ import annotations

from pathlib import Path

from conftest import Broker
from test_contract import CLIENTS, Stage, eventually, together


def nothing_overtakes_a_correction_that_fails_too(s: Stage) -> None:
    def correct(letter: int, do: str) -> int:
        eventually(lambda: letter in [dead["messageId"] for dead in s.dead_letters()])
        body = {"payload": "create", "headers": {"do": do}}
        return int(s.call("POST", f"queues/{{name}}/dead-letters/{letter}/correct", body)["messageId"])

    def await_cool_down() -> None:
        """Opens the circuit of another key with a retryable failure, and waits for two of its probes."""
        [clock] = s.publish("odd", key="bob")
        deaths: set[str] = set()

        def died_three_times() -> bool:
            deaths.update(dead["diedAt"] for dead in s.dead_letters() if dead["messageId"] == clock)
            return len(deaths) >= 3

        eventually(died_three_times)

    def begun() -> list[int]:
        ids, keys = worker.said("begin", "id"), worker.said("begin", "key")
        return [id for id, key in zip(ids, keys, strict=False) if key == "ann"]

    s.declare(mode="fifo", maxDeliveries=1, nonRetryable=["NoSuchOrder"], circuit={"threshold": 1, "coolDown": "1s"})
    create, pay, ship = s.publish("throw", "", "", key="ann")
    worker = s.start("consume", concurrency=4)
    still_wrong = correct(create, "throw")
    worker.says(2, "begin", "id")
    await_cool_down()
    assert begun() == [create, still_wrong]

    corrected = correct(still_wrong, "")
    assert worker.says(3, "end", "id") == [corrected, pay, ship]
    assert begun() == [create, still_wrong, corrected, pay, ship]
    worker.stop()


def test_circuits(broker: Broker, name: str, tmp_path: Path) -> None:
    together(nothing_overtakes_a_correction_that_fails_too, [Stage(c, broker, name, tmp_path) for c in CLIENTS])
