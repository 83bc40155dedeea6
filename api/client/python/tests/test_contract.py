"""The scenarios of docs/reference/client-contract.md. Each runs against all clients at the same time.

Each client has a driver, which takes a job as JSON and prints what it sees as lines of JSON. A job has "do": consume,
subscribe, publish, replace, triage, request or ledger. The header "do" of a message tells its handler what to do, after
it has waited for the file in the header "until". With the header "stubborn", no cancellation ends that wait.
LEAT_CLIENTS selects clients, as in LEAT_CLIENTS=go,python.

LEAT_FAULTS is a seed that puts each driver behind the proxy of network.py; make test-network sets it. That proxy cuts
only where the contract hides a cut from the application. test_network.py has the scenarios for the other cuts.
"""

from __future__ import annotations

import base64
import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from threading import Barrier
from typing import Any, TypeVar

import psycopg
import pytest
from conftest import LEAT, Broker
from forks import Forked
from network import Network

import leat

HERE = Path(__file__).parent
PYTHON_DRIVER: list[str | Path] = [sys.executable, HERE / "driver.py"]
DRIVERS: dict[str, list[str | Path]] = {
    "go": [LEAT.with_name("clients") / "driver"],
    "python": [*PYTHON_DRIVER, "sync"],
    "asyncio": [*PYTHON_DRIVER, "async"],
    "typescript": ["node", HERE.parents[1] / "typescript/dist/tests/driver.js"],
}
CLIENTS = os.environ.get("LEAT_CLIENTS", ",".join(DRIVERS)).split(",")
FAULTS = os.environ.get("LEAT_FAULTS")
QUICK = {"baseDelay": "20ms", "maxDelay": "20ms"}
T = TypeVar("T")


def eventually(condition: Callable[[], T], seconds: float = 60) -> T:
    """Waits for a condition. Most conditions ask the broker, so a long wait asks less often, and leaves the CPU to it."""
    deadline, pause = time.monotonic() + seconds, 0.05
    while not (result := condition()):
        assert time.monotonic() < deadline, "waited in vain"
        time.sleep(pause)
        pause = min(pause * 1.25, 0.4)
    return result


def is_retried(job: dict[str, Any], request: bytes) -> bool:
    """Returns whether the client repeats a request of a job by itself. For the others, that is up to the application."""
    line = request.partition(b"\r\n")[0].decode()
    if re.match(r"POST /v1/channels/.*/messages", line):
        return b'"dedupId"' in request
    if job["do"] == "rebuild":
        return False
    if "/keys/" in line:  # the client's update() retries these requests, but its load() does not
        return job["do"] == "keys" and all(call["method"] != "load" for call in job["calls"])
    return not (re.search(r"/transactions|/flow|minOffset=", line) or (job.get("manual") and "/commit" in line))


class Driver:
    """A running job."""

    def __init__(self, command: list[str | Path], log: Path, environment: dict[str, str], forked: bool) -> None:
        self.out, self.err = log.with_suffix(".out"), log.with_suffix(".err")
        self.process: Forked | subprocess.Popen[bytes]
        if forked:
            self.process = Forked([str(argument) for argument in command[len(PYTHON_DRIVER) :]], self.out, self.err)
            return
        with self.out.open("w") as out, self.err.open("w") as err:
            self.process = subprocess.Popen(command, stdout=out, stderr=err, env=os.environ | environment)

    def said(self, event: str, field: str) -> list[Any]:
        lines = map(json.loads, self.out.read_text().split("\n")[:-1])
        return [line[field] for line in lines if line["event"] == event]

    def says(self, count: int, event: str, field: str) -> list[Any]:
        eventually(lambda: self.ended() or len(self.said(event, field)) >= count)
        assert len(self.said(event, field)) >= count
        return self.said(event, field)

    def ended(self) -> bool:
        return self.process.poll() is not None

    def freeze(self) -> None:
        """Suspends the process, and waits for that: its other threads run on until one has handled the signal."""
        self.process.send_signal(signal.SIGSTOP)
        if isinstance(self.process, Forked):
            self.process.wait_until_stopped()
        else:
            os.waitpid(self.process.pid, os.WUNTRACED)

    def thaw(self) -> None:
        self.process.send_signal(signal.SIGCONT)

    def stop(self) -> None:
        self.process.terminate()
        assert self.process.wait(60) == 0


class Stage:
    """A scenario's channel for one client."""

    def __init__(self, client: str, broker: Broker, name: str, folder: Path) -> None:
        self.client, self.broker, self.channel, self.folder = client, broker, f"{name}.{client}", folder
        self.api = leat.Client(broker.url)
        self.database: str = self.api.call("GET", "/v1/status")["databaseUrl"]
        self.gate = folder / f"{client}.gate"
        self.drivers: list[Driver] = []
        self.networks: list[Network] = []
        self.environment: dict[str, str] = {}
        """additional variables for the drivers"""
        self.may_fork = True
        """whether Python's drivers may be forked, instead of starting an interpreter of their own"""
        self.scenario = ""
        self.closing = ExitStack()

    def network(self, seed: str | None = None, **options: Any) -> Network:
        self.networks.append(Network(self.broker.port, seed, **options))
        return self.networks[-1]

    def start(self, do: str, **options: object) -> Driver:
        job = {"do": do, "url": self.broker.url, "database": self.database, "channel": self.channel, "point": "p"}
        if FAULTS and "url" not in options:  # a scenario that passes a url has its own proxy
            network = self.network(f"{FAULTS}/{self.scenario}/{self.client}/{len(self.drivers)}")
            network.may_cut = lambda request: is_retried(job | options, request)
            job["url"] = network.url
        command = [*DRIVERS[self.client], json.dumps(job | options)]
        forked = self.may_fork and not self.environment and command[: len(PYTHON_DRIVER)] == PYTHON_DRIVER
        log = self.folder / f"{self.client}-{len(self.drivers)}"
        self.drivers.append(Driver(command, log, self.environment, forked))
        return self.drivers[-1]

    def heal(self) -> None:
        """Precedes a step that relies on what one side has told the other."""
        for network in self.networks:
            network.heal()

    def declare(self, kind: Any = "queue", mode: Any = None, **policy: Any) -> None:
        patch: Any = policy if kind == "stream" else {"maxDeliveries": 5, "retry": QUICK, **policy}
        self.api.declare(self.channel, kind=kind, mode=mode, policy=patch)

    def publish(self, *orders: str, key: str = "", **headers: object) -> list[int]:
        """Publishes one message for each handler instruction."""
        messages = [
            {"payload": n, "routingKey": key, "headers": {"do": do, "odd": n, **headers}} for n, do in enumerate(orders)
        ]
        stored = self.call("POST", "channels/{name}/messages", {"messages": messages})
        return [message["messageId"] for message in stored["messages"]]

    def call(self, method: str, path: str, body: object = None) -> Any:
        return self.api.call(method, "/v1/" + path, body, name=self.channel)

    def drained(self) -> bool:
        counts = self.call("GET", "channels/{name}")["counts"]
        return not counts["ready"] + counts["inFlight"] + counts["delayed"]

    def warm_up(self) -> int:
        """Has the worker ack one message. From then on, the broker knows that it can send that worker revocations."""
        [first] = self.publish("")
        eventually(self.drained)
        return first

    def dead_letters(self) -> list[dict[str, Any]]:
        """Returns the dead letters when the queue has no other messages."""
        eventually(self.drained)
        page = self.api.call("GET", "/v1/queues/{name}/dead-letters", name=self.channel, payload=False)
        return list(page["deadLetters"])

    def point(self) -> Any:
        return self.call("GET", "streams/{name}/points/p")

    def pause(self, reader: Driver, reason: str = "under repair") -> None:
        """Pauses the point, and waits until the reader knows."""
        self.call("PATCH", "streams/{name}/points/p", {"paused": reason})
        eventually(lambda: reason in reader.err.read_text())

    def resume(self) -> None:
        self.call("PATCH", "streams/{name}/points/p", {"paused": ""})

    def supervise(self, **options: object) -> None:
        """Restarts a worker after each crash, until the queue is empty."""
        while not self.drained():
            assert len(self.drivers) < 10
            self.start("consume", **options)
            eventually(lambda: self.drivers[-1].ended() or self.drained())

    def play(self, scenario: Callable[[Stage], None]) -> None:
        self.scenario = scenario.__name__
        try:
            scenario(self)
        except BaseException as error:
            error.add_note(f"client: {self.client}")
            for network in self.networks:
                error.add_note(f"network {network.seed}: {dict(network.faults)}")
            for driver in self.drivers:
                error.add_note(driver.out.read_text()[-1000:] + driver.err.read_text()[-1000:])
            raise
        finally:
            for driver in self.drivers:
                driver.process.kill()
                driver.process.wait()
            for network in self.networks:
                network.close()
            self.api.close()
            self.closing.close()


def any_failure_becomes_a_dead_letter(s: Stage) -> None:
    s.declare(maxDeliveries=2, lease="5m")
    *odd, thrown, good = s.publish(*["odd"] * 8, "throw", "")
    worker = s.start("consume")
    dead = {letter["messageId"]: letter for letter in s.dead_letters()}
    assert sorted(dead) == [*odd, thrown]
    assert all(letter["detail"] and letter["attempts"] == 2 for letter in dead.values())
    assert (dead[thrown]["errorClass"], dead[thrown]["detail"]) == ("NoSuchOrder", "no order 7")
    assert worker.said("end", "id") == [good]
    worker.stop()


def an_undecodable_payload_fails_alone(s: Stage) -> None:
    s.declare(maxDeliveries=1)
    hard = [b"[" * 9000 + b"]" * 9000, b"7" * 5000, b"7" * 5000 + b"\n"]
    for payload in hard:
        s.api.publish(s.channel, payload, content_type="application/json")
    [good] = s.publish("")
    worker = s.start("consume", batch=10)
    dead = s.dead_letters()
    assert len(dead) + len(worker.said("end", "id")) == 4 and good in worker.said("end", "id")
    assert all(letter["detail"] for letter in dead)
    worker.stop()


def a_payload_that_the_decoder_refuses_is_not_retried(s: Stage) -> None:
    """With the option "typed", the handler's decoder demands an object with an integer "total"."""
    s.declare(maxDeliveries=5)
    for options in {}, {"batch": 10}:
        payloads = [{"total": 1}, {"total": "many"}, {"total": 2}]
        first, bad, last = (s.api.publish(s.channel, payload)["messageId"] for payload in payloads)
        worker = s.start("consume", typed=True, **options)
        dead = s.dead_letters()[-1]
        assert (dead["messageId"], dead["attempts"], dead["errorClass"]) == (bad, 1, "PayloadError")
        assert dead["detail"].startswith("decode payload: ") and worker.said("begin", "id") == [first, last]
        worker.stop()


def a_crash_counts_only_for_its_message(s: Stage) -> None:
    s.declare(maxDeliveries=2, lease="5m")
    _, poison, *prefetched = s.publish("", "crash", "", "", "")
    s.supervise()
    [dead] = s.dead_letters()
    assert (dead["messageId"], dead["attempts"], dead["errorClass"]) == (poison, 2, "ConsumerLost")
    begun = [pair for d in s.drivers for pair in zip(d.said("begin", "id"), d.said("begin", "attempt"), strict=True)]
    assert [attempt for id, attempt in begun if id == poison] == [1, 2]
    assert {attempt for id, attempt in begun if id in prefetched} == {1}


def a_crash_spares_concurrent_and_fast_handlers(s: Stage) -> None:
    s.declare(maxDeliveries=2, lease="5m")
    poison = s.publish(*[""] * 300, "slow", "slow", "crash", "slow")[-2]
    s.supervise(concurrency=4)
    assert [letter["messageId"] for letter in s.dead_letters()] == [poison]


def nothing_overtakes_a_failure_of_its_key(s: Stage) -> None:
    s.declare(mode="fifo", maxDeliveries=2, circuit={"enabled": False})
    first, *others = (  # messages so large that each needs its own WebSocket frame
        s.api.publish(s.channel, "x" * 300_000, headers={"do": do})["messageId"] for do in ["throw", *[""] * 7]
    )
    worker = s.start("consume", concurrency=2)
    assert len(s.dead_letters()) == 1 and worker.said("begin", "id") == [first, first, *others]


def a_slow_nack_holds_up_no_other_settlement(s: Stage) -> None:
    s.declare(maxDeliveries=1, lease="5m")
    [failing] = s.publish("throw", until=str(s.gate))
    worker = s.start("consume")
    worker.says(1, "begin", "id")
    with psycopg.connect(s.database) as locking:
        locking.execute("select from leat.queue_runs where first_id = %s for update", [failing])
        s.gate.touch()
        [good] = s.publish("")
        assert worker.says(1, "end", "id") == [good]
        eventually(lambda: s.call("GET", "channels/{name}")["counts"]["inFlight"] == 1)
    assert [letter["messageId"] for letter in s.dead_letters()] == [failing]


def a_stopping_worker_keeps_its_key(s: Stage) -> None:
    s.declare(mode="fifo", lease="5s")
    [first] = s.publish("", key="a", until=str(s.gate), stubborn=True)
    old = s.start("consume")
    old.says(1, "begin", "id")
    [second] = s.publish("", key="a")
    old.process.terminate()
    new = s.start("consume")
    [other] = s.publish("", key="b")
    time.sleep(6)  # longer than the lease
    assert set(new.said("begin", "id")) <= {other} and not old.ended()
    s.gate.touch()
    assert old.process.wait(60) == 0 and not s.dead_letters()
    assert (old.said("end", "id"), sorted(new.said("begin", "id"))) == ([first], [second, other])


def a_stopping_worker_releases_what_it_has_not_started(s: Stage) -> None:
    s.declare(lease="5m")
    [running] = s.publish("", until=str(s.gate), stubborn=True)
    prefetched = s.publish("", "", "")
    old = s.start("consume")
    old.says(1, "begin", "id")
    eventually(lambda: s.call("GET", "channels/{name}")["counts"]["inFlight"] == 4)
    old.process.terminate()
    eventually(lambda: s.call("GET", "channels/{name}")["counts"]["ready"] == 3)
    s.gate.touch()
    assert old.process.wait(60) == 0 and old.said("end", "id") == [running]
    new = s.start("consume")
    assert new.says(3, "begin", "id") == prefetched and new.said("begin", "attempt") == [1, 1, 1]


def a_stopping_worker_takes_nothing_for_its_free_handlers(s: Stage) -> None:
    s.declare(mode="fifo", lease="5m")
    running, behind = s.publish("", "", key="a", until=str(s.gate), stubborn=True)
    old = s.start("consume", concurrency=4)
    old.says(1, "begin", "id")
    old.process.terminate()
    eventually(lambda: s.call("GET", "channels/{name}")["counts"]["inFlight"] == 1)
    later = s.publish("", "", key="b")
    new = s.start("consume")
    assert new.says(2, "end", "id") == later
    s.gate.touch()
    assert old.process.wait(60) == 0 and old.said("end", "id") == [running]
    assert new.says(3, "begin", "id") == [*later, behind] and new.said("begin", "attempt") == [1, 1, 1]


def a_pause_takes_back_what_no_handler_has_begun(s: Stage) -> None:
    s.declare(mode="fifo", lease="5m")
    [running] = s.publish("", key="a", until=str(s.gate))
    behind = s.publish("", "", key="a")
    s.publish("", key="cancelled")
    worker = s.start("consume")
    worker.says(1, "begin", "id")
    eventually(lambda: s.call("GET", "channels/{name}")["counts"]["inFlight"] == 4)
    s.call("PATCH", "channels/{name}", {"policy": {"paused": "under repair"}})
    eventually(lambda: s.call("GET", "channels/{name}")["counts"]["inFlight"] == 1)
    assert s.api.cancel(s.channel, key="cancelled") == 1
    s.call("PATCH", "channels/{name}", {"policy": {"paused": ""}})
    s.gate.touch()
    assert not s.dead_letters() and worker.said("end", "id") == [running, *behind]
    assert worker.said("begin", "attempt") == [1, 1, 1]


def prefetched_messages_leave_a_hung_worker(s: Stage) -> None:
    s.declare(lease="3s")
    [stuck] = s.publish("", until=str(s.gate))
    others = s.publish("", "", "")
    hung = s.start("consume")
    hung.says(1, "begin", "id")
    eventually(lambda: s.call("GET", "channels/{name}")["counts"]["ready"] == 3)
    idle = s.start("consume")
    assert idle.says(3, "end", "id") == others and idle.said("begin", "attempt") == [1, 1, 1]
    idle.stop()
    [later] = s.publish("")
    s.gate.touch()
    assert hung.says(2, "end", "id") == [stuck, later]


def a_snooze_uses_no_attempt(s: Stage) -> None:
    s.declare(mode="fifo", maxDeliveries=1)
    first, second = s.publish("snooze", "", gate=str(s.gate))
    worker = s.start("consume")
    assert set(worker.says(3, "begin", "id")) == {first}
    s.gate.touch()
    assert not s.dead_letters() and worker.said("end", "id") == [first, second]
    assert set(worker.said("begin", "attempt")) == {1}


def wrapped_and_joined_errors_keep_their_meaning(s: Stage) -> None:
    def fate(id: int) -> tuple[str, int]:
        message = s.api.call("GET", f"/v1/messages/{id}")
        assert message["state"] != "dead" or "no order 7" in message["detail"]
        return message.get("reason", message["state"]), message["attempts"]

    s.declare(maxDeliveries=2, nonRetryable=["Fatal"])
    snoozed, failed = ("delayed", 0), ("retries_exhausted", 2)
    explained = snoozed if s.client == "go" else failed  # only in Go do wrapping and joining add a reason to an error
    cases: list[tuple[Any, tuple[str, int]]] = [
        ("overdue", ("acked", 1)),  # three times, and then the handler returns
        (["wrap", "snooze"], explained),
        (["join", ["join", "snooze"]], snoozed),
        (["join", "overdue", "snooze", "discard"], snoozed),
        (["join", "snooze", "fail"], explained),
        (["join", "discard", "fail"], failed),
        (["join", "discard", "discard"], ("discarded", 1)),
        (["join", "fail", ["join", "dead"]], ("rejected", 1)),
        (["join", "snooze", "fatal"], ("non_retryable", 1)),
    ]
    ids = [s.publish("compose", error=error)[0] for error, _ in cases]
    worker = s.start("consume")
    counts = {"ready": 0, "inFlight": 0, "retrying": 0, "delayed": [want for _, want in cases].count(snoozed)}
    eventually(lambda: counts.items() <= s.call("GET", "channels/{name}")["counts"].items())
    assert list(map(fate, ids)) == [want for _, want in cases] and not worker.ended()
    if s.client != "typescript":
        [id] = s.publish("compose", error=["join", "stop", "fail"])
        if s.client != "go":
            eventually(lambda: fate(id) == failed)
            s.publish("compose", error=["join", "stop"])
        assert worker.process.wait(60) == 0
        assert "message.retried" in [e["kind"] for e in s.api.call("GET", f"/v1/messages/{id}/history")["events"]]


def dead_letters_are_listed_recovered_and_purged(s: Stage) -> None:
    s.declare()
    first, second = s.publish("", "", key="ann")
    s.publish("", "", "", key="bob")
    receipts = [d["receipt"] for d in s.call("POST", "queues/{name}/poll", {"max": 5})["deliveries"]]
    s.call("POST", "queues/{name}/nack", {"receipts": receipts, "action": "deadLetter", "reason": "no stock"})
    worker = s.start("triage", url=s.broker.url)  # these calls are not retried, so the network must not cut them
    assert worker.says(1, "triage", "seen") == [[2, 0, "no stock", 1, 3]]
    left = s.call("GET", "queues/{name}/messages")["messages"]
    assert [(m["messageId"], m["state"]) for m in left] == [(first, "ready"), (second, "dead")]


def a_failure_keeps_its_causes(s: Stage) -> None:
    s.declare(maxDeliveries=1)
    [id] = s.publish("nested")
    s.start("consume")
    s.dead_letters()
    stack = s.api.call("GET", f"/v1/messages/{id}/history")["events"][-1]["data"]["stack"]
    assert "no order 7" in stack and "the first cause" in stack and 8000 < len(stack.encode()) <= 8192
    assert s.client == "go" or "driver." in stack


def a_thawed_worker_begins_nothing_that_it_has_lost(s: Stage) -> None:
    def thaw_after_the_leases() -> None:
        eventually(lambda: s.api.call("GET", f"/v1/messages/{last}")["attempts"])
        eventually(lambda: not s.call("GET", "channels/{name}")["counts"]["inFlight"])
        s.gate.touch()
        worker.thaw()
        assert not s.dead_letters() and worker.said("begin", "id").count(last) == 1

    s.declare(lease="3s")
    _, last = s.publish("", "", until=str(s.gate))
    worker = s.start("consume")
    worker.says(1, "begin", "id")
    worker.freeze()
    thaw_after_the_leases()  # the message expires in the prefetch buffer
    worker.freeze()
    [last] = s.publish("")
    thaw_after_the_leases()  # the message expires in the socket buffer


def a_shorter_lease_takes_no_message(s: Stage) -> None:
    s.declare(lease="5m")
    [id] = s.publish("", until=str(s.gate))
    worker = s.start("consume", concurrency=2)
    worker.says(1, "begin", "id")
    s.call("PATCH", "channels/{name}", {"policy": {"lease": "3s"}})
    [later] = s.publish("", until=str(s.gate))
    worker.says(2, "begin", "id")
    time.sleep(4)  # longer than the lease
    s.gate.touch()
    assert not s.dead_letters() and worker.said("begin", "id") == [id, later]


def a_handler_outlasts_its_own_ack(s: Stage) -> None:
    """The ack comes from elsewhere than the connection, as in a transaction, so the next extension fails."""
    s.declare(lease="3s")
    [id] = s.publish("hang", gate=str(s.gate))
    worker = s.start("consume")
    worker.says(1, "begin", "id")
    events = s.api.call("GET", f"/v1/messages/{id}/history")["events"]
    *_, delivery = (event["position"] for event in events if event["kind"] == "message.delivered")
    assert not s.call("POST", "queues/{name}/ack", {"receipts": [f"{delivery}:{id}"]})["failed"]
    time.sleep(2)  # longer than the time between extensions
    assert not worker.said("cancelled", "id")


def a_timeout_cancels_the_handler(s: Stage) -> None:
    s.declare(mode="fifo", processingTimeout="3s", maxDeliveries=1, circuit={"enabled": False})
    stuck, behind = s.publish("hang", "", gate=str(s.gate))
    worker = s.start("consume")
    if s.client == "python":  # a handler in a thread cannot be cancelled
        eventually(lambda: s.call("GET", "channels/{name}")["counts"]["dead"])
        s.heal()
        s.gate.touch()
    else:
        assert worker.says(1, "cancelled", "id") == [stuck]
    [dead] = s.dead_letters()
    assert (dead["messageId"], dead["errorClass"]) == (stuck, "ProcessingTimeout")
    assert worker.said("begin", "id") == [stuck, behind] and worker.said("begin", "attempt") == [1, 1]


def an_operator_cancels_a_running_job(s: Stage) -> None:
    s.declare(mode="fifo", lease="5m", maxDeliveries=1)
    worker = s.start("consume")
    first = s.warm_up()
    stuck, behind = s.publish("hang", "", gate=str(s.gate))
    worker.says(2, "begin", "id")
    s.api.call("DELETE", "/v1/queues/{name}/messages/{id}", name=s.channel, id=stuck, inFlight="true")
    if s.client == "python":  # a handler in a thread cannot be cancelled
        s.heal()
        s.gate.touch()
    else:
        assert worker.says(1, "cancelled", "id") == [stuck]
    assert worker.says(3, "begin", "id") == [first, stuck, behind]
    assert not s.dead_letters()


def a_cancelled_job_is_not_said_to_come_again(s: Stage) -> None:
    s.declare(lease="5m")
    [job] = s.publish("", until=str(s.gate), stubborn=True)
    worker = s.start("consume")
    worker.says(1, "begin", "id")
    s.api.call("DELETE", "/v1/queues/{name}/messages/{id}", name=s.channel, id=job, inFlight="true")
    s.heal()
    s.gate.touch()
    eventually(lambda: "It is not delivered again" in worker.err.read_text())
    assert "comes again" not in worker.err.read_text()


def an_operator_relieves_a_worker(s: Stage) -> None:
    s.declare(lease="5m")
    stuck, behind = s.publish("hang", "", gate=str(s.gate))
    worker = s.start("consume")
    worker.says(1, "begin", "id")
    [listed] = s.api.call("GET", "/v1/consumers", channel=s.channel)["consumers"]
    assert (listed["inFlight"], listed["oldestMessageId"]) == (2, stuck)
    s.call("PATCH", "channels/{name}", {"policy": {"paused": "to see what the worker still does"}})
    eventually(lambda: s.api.call("GET", "/v1/consumers", channel=s.channel)["consumers"][0]["inFlight"] == 1)  # the pause takes the other
    whose = {"consumer": listed["consumer"]}
    assert s.call("POST", "queues/{name}/consumers/release", whose) == {"connections": 1, "released": 1}
    if s.client != "python":
        assert worker.says(1, "cancelled", "id") == [stuck]
    assert s.call("POST", "queues/{name}/consumers/disconnect", whose) == {"connections": 1, "released": 0}
    s.heal()
    s.gate.touch()
    assert worker.process.wait(60) != 0 and "disconnected" in worker.err.read_text()
    assert behind not in worker.said("begin", "id")


def a_partition_moves_after_its_handlers(s: Stage) -> None:
    s.declare("stream")
    old = s.start("subscribe", partitions=2, concurrency=4)
    ids = [id for key in "abcdabcd" for id in s.publish("", key=key, until=str(s.gate))]
    running = old.says(1, "begin", "key")[0]
    new = s.start("subscribe", partitions=2, concurrency=4)
    asked = """select from leat.point_cursors p join leat.channels c on c.id = p.channel_id
        where c.name = %s and (p.successor).joined > 0"""
    with psycopg.connect(s.database, autocommit=True) as connection:
        eventually(lambda: connection.execute(asked, [s.channel]).rowcount or new.said("begin", "key"))
    time.sleep(2.5)  # group members check for reassigned partitions once a second
    assert running not in new.said("begin", "key")
    assert not set(old.said("begin", "key")) & set(new.said("begin", "key"))
    s.gate.touch()
    eventually(lambda: s.point()["lag"] == 0)
    assert sorted(old.said("end", "id") + new.said("end", "id")) == ids
    assert new.said("end", "id")


def a_full_queue_keeps_the_order_of_a_key(s: Stage) -> None:
    s.declare(mode="fifo", limit={"bytes": 1000})
    s.api.publish(s.channel, "0" * 600, key="a")
    values = [("a", "1" * 600), ("a", "2"), ("b", "3"), ("a", "4")]
    publisher = s.start("publish", messages=[{"key": key, "kind": "text", "value": value} for key, value in values])
    assert publisher.says(1, "stored", "n") == [2]
    order = ""
    while len(order) < 4:
        for delivery in s.call("POST", "queues/{name}/poll", {"wait": "1s", "routingKeys": ["a"]})["deliveries"]:
            order += delivery["payload"][0]
            s.call("POST", "queues/{name}/ack", {"receipts": [delivery["receipt"]]})
        assert not publisher.said("refused", "n")
    assert order == "0124"


def a_locked_key_holds_up_no_other(s: Stage) -> None:
    s.declare(mode="fifo")
    messages = [{"key": key, "kind": "integer", "value": str(n)} for n, key in enumerate(["locked", "free"] * 2)]
    with psycopg.connect(s.database) as transaction:
        transaction.execute("select leat.publish(%s, '9', routing_key => 'locked')", [s.channel])
        publisher, began = s.start("publish", messages=messages), time.time()
        assert sorted(publisher.says(2, "stored", "n")) == [1, 3]
        assert time.time() - began < 25, "the free key waited as long as the broker waits for a lock"
    publisher.says(4, "stored", "n")
    stored = s.call("GET", "queues/{name}/messages")["messages"]
    assert [message["payload"] for message in stored if message["routingKey"] == "locked"] == [9, 0, 2]


def payloads_keep_their_types(s: Stage) -> None:
    s.declare()
    large, tricky = 2**70 + 1, {"payload": ['"}', "\\"], "headers": {"payload": None}}
    messages = [
        {"kind": "text", "value": "für 😀"},
        {"kind": "text", "value": "a,b\n1,2", "contentType": "text/csv"},
        {"kind": "bytes", "bytes": "AP8=", "contentType": "text/plain"},
        {"kind": "bytes", "bytes": ""},
        {"kind": "integer", "value": str(large)},
        {"kind": "json", "value": json.dumps(tricky)},
        {"kind": "unsendable"},
    ]
    publisher = s.start("publish", messages=messages)
    assert publisher.process.wait(60) == 0 and publisher.said("refused", "n") == [6]
    foreign = [b'{"a":1}\n', b'{ "id": -1234567890123456789, "price": 1.50 }', b"{not JSON"]
    headers = tricky | {"tenant": 1234567890123456789}
    for payload in foreign:
        s.api.publish(s.channel, payload, content_type="application/json", headers=headers)
    worker = s.start("consume")
    raws = [base64.b64decode(raw) for raw in worker.says(9, "end", "raw")]
    seen = zip(raws, worker.said("end", "binary"), worker.said("end", "json"), strict=True)
    assert [raw if binary else json.loads(text) for raw, binary, text in seen] == [
        *["für 😀", "a,b\n1,2", b"\x00\xff", b"", large, tricky],
        *[{"a": 1}, {"id": -1234567890123456789, "price": 1.5}, b"{not JSON"],
    ]
    assert [raws[1], *raws[6:]] == [b"a,b\n1,2", *foreign]
    assert [json.loads(text) for text in worker.said("end", "headers")[6:]] == [headers] * 3


def a_batch_decides_for_each_message(s: Stage) -> None:
    s.declare(maxDeliveries=1)
    ids = s.publish("", "throw", *[""] * 8)
    worker = s.start("consume", batch=4)
    assert [letter["messageId"] for letter in s.dead_letters()] == [ids.pop(1)]
    assert worker.said("end", "id") == ids and max(worker.said("batch", "size")) == 4


def only_manual_commits_move_the_point(s: Stage) -> None:
    s.declare("stream")
    ids = s.publish("", "commit", *[""] * 1500)  # more than the flow-control window
    reader = s.start("subscribe", manual=True, batch=100)
    assert reader.says(len(ids), "end", "id") == ids and max(reader.said("batch", "size")) == 100
    reader.stop()
    assert s.point()["next"] == 2


def a_point_parks_or_stops(s: Stage) -> None:
    s.declare("stream")
    s.api.declare(s.channel + ".parked")
    s.call("PUT", "streams/{name}/points/p", {"from": "earliest"})
    s.call("PATCH", "streams/{name}/points/p", {"maxAttempts": 2, "parkIn": s.channel + ".parked"})
    s.publish("", "throw", "")
    reader = s.start("subscribe", report=True, batch=10)
    eventually(lambda: s.point()["next"] == 3 or reader.ended())
    [parked] = s.call("GET", "queues/{name}.parked/messages")["messages"]
    assert parked["payload"] == 1 and "no order 7" in parked["headers"]["leat-parked"]["reason"]
    s.call("PATCH", "streams/{name}/points/p", {"parkIn": ""})
    s.publish("", "throw", "")
    assert reader.process.wait(60) != 0
    assert s.point()["next"] == 4 and "no order 7" in s.point()["paused"]


def an_inbox_has_its_effect_once(s: Stage) -> None:
    s.declare()
    s.publish("inbox")
    worker = s.start("consume")
    assert not s.dead_letters() and worker.said("begin", "attempt") == [1, 2, 3]
    with psycopg.connect(s.database) as connection:
        effects = connection.execute("select attempt from public.effects where channel = %s", [s.channel])
        assert effects.fetchall() == [(2,)]


def a_request_gets_its_reply_or_times_out(s: Stage) -> None:
    s.declare()
    requests = [{"value": str(n)} for n in range(5)]
    assert s.start("request", timeout=0.5, messages=requests[:1]).says(1, "failed", "code") == ["timeout"]
    eventually(s.drained)  # wait until the timed-out request has expired from the queue
    s.start("consume", concurrency=5)
    requester = s.start("request", timeout=50, messages=requests)
    replies = requester.says(5, "reply", "value")
    assert replies == [[n] for n in requester.said("reply", "n")]
    assert requester.process.wait(30) == 0
    assert marks_of_dedup_ids(s, s.channel) == marks_of_dedup_ids(s, s.channel + ".replies") == {"leat:"}


def marks_of_dedup_ids(s: Stage, channel: str) -> set[str]:
    """Returns how the dedup ids of a channel's messages begin. The broker keeps those without leat: for longer."""
    marks = """select distinct left(e.data ->> 'dedupId', 5) from leat.events e
        join leat.channels c on c.id = e.channel_id where c.name = %s and e.data ? 'dedupId'"""
    with psycopg.connect(s.database) as connection:
        return {mark for (mark,) in connection.execute(marks, [channel])}


def a_handler_causes_what_it_publishes(s: Stage) -> None:
    """The order "cause" publishes to the stream CHANNEL.out in several ways, each under its own key."""
    s.api.declare(s.channel + ".out", kind="stream", policy={"versioned": True})

    def effects(do: str, **options: object) -> tuple[list[int], dict[str, list[list[int]]]]:
        ids = [s.publish("cause", key=key)[0] for key in "ab"]
        worker = s.start(do, concurrency=2, **options)
        eventually(lambda: worker.ended() or set(ids) <= set(worker.said("end", "id")))
        worker.stop()
        found: dict[str, list[list[int]]] = {}
        for id in ids:
            for way in "publish", "append", "transact", "named", "none", "stranger":
                [effect] = s.api.load(s.channel + ".out", f"{way}-{id}").messages
                found.setdefault(way, []).append(effect.caused_by)
        return ids, found

    def check(automatic: bool, do: str, **options: object) -> None:
        ids, found = effects(do, **options)
        named = [[id] for id in ids]
        none: list[list[int]] = [[], []]
        expected = dict.fromkeys(["publish", "append", "transact"], named if automatic else none)
        assert found == expected | {"named": named, "none": none, "stranger": none}
        flows = {flow[0]: len(flow) for flow in s.drivers[-1].said("flow", "ids")}
        assert flows == dict.fromkeys(ids, 5 if automatic else 2)

    s.declare()
    check(True, "consume")
    check(False, "consume", batch=1)
    check(False, "consume", noAutoCause=True)
    s.call("DELETE", "channels/{name}")
    s.declare("stream")
    check(True, "subscribe")
    assert marks_of_dedup_ids(s, s.channel + ".out") == {"leat:"}


def a_ledger_is_not_overdrawn(s: Stage) -> None:
    s.declare("stream", versioned=True)
    s.api.declare(s.channel + ".out")
    s.call("PUT", "streams/{name}/points/p", {"from": "earliest"})
    assert s.start("ledger").says(1, "ledger", "seen") == [["version_conflict", 3, "busy", [False, True], 1]]
    assert len(s.call("GET", "queues/{name}.out/messages")["messages"]) == 1


SCENARIOS = [
    any_failure_becomes_a_dead_letter,
    an_undecodable_payload_fails_alone,
    a_payload_that_the_decoder_refuses_is_not_retried,
    a_crash_counts_only_for_its_message,
    a_crash_spares_concurrent_and_fast_handlers,
    nothing_overtakes_a_failure_of_its_key,
    a_slow_nack_holds_up_no_other_settlement,
    a_stopping_worker_keeps_its_key,
    a_stopping_worker_releases_what_it_has_not_started,
    a_stopping_worker_takes_nothing_for_its_free_handlers,
    a_pause_takes_back_what_no_handler_has_begun,
    prefetched_messages_leave_a_hung_worker,
    a_snooze_uses_no_attempt,
    wrapped_and_joined_errors_keep_their_meaning,
    dead_letters_are_listed_recovered_and_purged,
    a_failure_keeps_its_causes,
    a_thawed_worker_begins_nothing_that_it_has_lost,
    a_shorter_lease_takes_no_message,
    a_handler_outlasts_its_own_ack,
    a_timeout_cancels_the_handler,
    an_operator_cancels_a_running_job,
    a_cancelled_job_is_not_said_to_come_again,
    an_operator_relieves_a_worker,
    a_partition_moves_after_its_handlers,
    a_full_queue_keeps_the_order_of_a_key,
    a_locked_key_holds_up_no_other,
    payloads_keep_their_types,
    a_batch_decides_for_each_message,
    only_manual_commits_move_the_point,
    a_point_parks_or_stops,
    an_inbox_has_its_effect_once,
    a_request_gets_its_reply_or_times_out,
    a_handler_causes_what_it_publishes,
    a_ledger_is_not_overdrawn,
]


@pytest.fixture(scope="module", autouse=True)
def effects(broker: Broker) -> None:
    with (
        leat.Client(broker.url) as client,
        psycopg.connect(client.call("GET", "/v1/status")["databaseUrl"]) as database,
    ):
        database.execute("create table if not exists public.effects (channel text, attempt integer)")


def together(work: Callable[[Stage], None], stages: list[Stage]) -> None:
    with ThreadPoolExecutor(len(stages)) as threads:
        runs = [threads.submit(stage.play, work) for stage in stages]
    if failures := [failure for run in runs if (failure := run.exception())]:
        raise BaseExceptionGroup("the scenario failed", failures)


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_contract(scenario: Callable[[Stage], None], broker: Broker, name: str, tmp_path: Path) -> None:
    together(scenario, [Stage(client, broker, name, tmp_path) for client in CLIENTS])


def test_handlers_outlast_a_restart_of_the_broker(broker: Broker, name: str, tmp_path: Path) -> None:
    """This scenario needs all clients to be in their handlers at once."""

    def restart() -> None:
        broker.process.terminate()
        broker.process.wait()
        broker.start()

    def scenario(s: Stage) -> None:
        s.declare(lease="5m")
        [id] = s.publish("", until=str(s.gate))
        worker = s.start("consume", concurrency=2)
        worker.says(1, "begin", "id")
        s.heal()
        all_working.wait(60)
        [later] = s.publish("")
        assert worker.says(1, "end", "id") == [later]
        s.gate.touch()
        assert not s.dead_letters() and worker.said("begin", "id") == [id, later]

    all_working = Barrier(len(CLIENTS), restart)
    together(scenario, [Stage(client, broker, name, tmp_path) for client in CLIENTS])
