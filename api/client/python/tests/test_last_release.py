"""The last release's clients work with today's broker, and today's clients with that release's broker.

The scenarios use the drivers of test_contract.py, which .ci/released-drivers builds for the release. Defaults may differ
between the two brokers, so each scenario sets every policy that it relies on, and says where its point begins.

A client sends a field only when it is used. So each method of today's clients, and each command of leat, is also called once
without options, and recorder.py checks its requests against the release's OpenAPI document.
"""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
import pytest
from conftest import LEAT, Broker
from methods import calls_on
from recorder import Recorder, recording
from test_contract import CLIENTS, DRIVERS, QUICK, Stage, eventually, together
from test_inbox_keys import drain, fan_out, queue, reject
from test_projections import ReadModel, nothing_in_the_buffer_overtakes_a_parked_message

import leat

RELEASED = LEAT.with_name("clients") / "released"
PYTHON = RELEASED / "source/api/client/python"
PYTHON_DRIVER: list[str | Path] = ["env", f"PYTHONPATH={PYTHON}", sys.executable, PYTHON / "tests/driver.py"]
RELEASED_DRIVERS: dict[str, list[str | Path]] = {
    "go": [RELEASED / "driver"],
    "python": [*PYTHON_DRIVER, "sync"],
    "asyncio": [*PYTHON_DRIVER, "async"],
    "typescript": ["node", RELEASED / "typescript/tests/driver.js"],
}
POINT = "streams/{name}/points/p"
REFERENCE = LEAT.parents[1] / "docs/reference"

NEED_TODAYS_BROKER: dict[str, set[str]] = {
    "go": {"Outbox", "ReadPointKeys", "ReportOutbox"},
    "python": {"rebuild_keys", "rebuild_keys_batches"},
    "typescript": {"rebuildKeys", "rebuildKeysBatches"},
    "leat": set(),
}
"""the methods and commands that are new since the last release, and use a new route or field even without options"""


def declare_effects(s: Stage) -> None:
    """Declares the stream to which the order "cause" publishes."""
    s.api.declare(s.channel + ".out", kind="stream", policy={"versioned": True})


def assert_causes(s: Stage, id: int) -> None:
    for way in "publish", "append", "transact":
        [effect] = s.api.load(s.channel + ".out", f"{way}-{id}").messages
        assert effect.caused_by == [id], way


def a_consumer_acks_snoozes_and_nacks(s: Stage) -> None:
    s.declare(mode="fifo", maxDeliveries=2, lease="5m", retry=QUICK, circuit={"enabled": False})
    declare_effects(s)
    snoozed, thrown, causing = s.publish("snooze", "nested", "cause", gate=str(s.gate))
    assert s.start("publish", messages=[{"kind": "text", "value": "hello"}]).process.wait(60) == 0
    worker = s.start("consume")
    assert worker.says(3, "begin", "attempt")[:3] == [1, 1, 1], "a snooze has used an attempt"
    s.gate.touch()
    [dead] = s.dead_letters()
    assert (dead["messageId"], dead["attempts"]) == (thrown, 2) and "no order 7" in dead["detail"]
    assert "the first cause" in s.api.call("GET", f"/v1/messages/{thrown}/history")["events"][-1]["data"]["stack"]
    assert worker.said("end", "id")[:2] == [snoozed, causing] and worker.said("end", "json")[2:] == ['"hello"']
    assert_causes(s, causing)
    worker.stop()


def a_subscriber_commits_and_continues(s: Stage) -> None:
    s.declare("stream")
    declare_effects(s)
    s.call("PUT", POINT, {"from": "earliest"})
    ids = s.publish("commit", "")
    manual = s.start("subscribe", manual=True)
    assert manual.says(2, "end", "id") == ids
    manual.stop()
    assert s.point()["next"] == 1
    [causing] = s.publish("cause")
    automatic = s.start("subscribe")
    assert automatic.says(2, "end", "id") == [ids[1], causing]
    eventually(lambda: s.point()["next"] == 3)
    assert_causes(s, causing)
    automatic.stop()


def a_group_reports_a_failure(s: Stage) -> None:
    s.declare("stream")
    s.api.declare(s.channel + ".parked")
    s.call("PUT", POINT, {"from": "earliest", "partitions": 2})
    s.call("PATCH", POINT, {"maxAttempts": 2, "retry": QUICK, "parkIn": s.channel + ".parked"})
    [other], [thrown, behind] = s.publish("", key="a"), s.publish("throw", "", key="b")
    member = s.start("subscribe", report=True)
    assert sorted(member.says(2, "end", "id")) == [other, behind]
    eventually(lambda: s.point()["lag"] == 0)
    [parked] = s.call("GET", "queues/{name}.parked/messages")["messages"]
    assert parked["originMessageId"] == thrown and "no order 7" in parked["headers"]["leat-parked"]["reason"]
    assert member.said("begin", "id").count(thrown) == 2
    member.stop()


def a_writer_appends_updates_and_meets_a_conflict(s: Stage) -> None:
    s.declare("stream", versioned=True)
    append: dict[str, Any] = {"method": "append", "key": "ann", "expected": 0, "events": [{"payload": 1}]}
    update = {"method": "update", "key": "ann", "events": [{"payload": 2}]}
    appended, updated, stale = s.start("keys", calls=[append, update, append]).says(3, "called", "seen")
    assert (appended["stored"], updated["events"], updated["stored"]) == ([1], [[1, 1, None]], [2])
    assert stale == {"error": "version_conflict"}


each_scenario = pytest.mark.parametrize(
    "scenario",
    [
        a_consumer_acks_snoozes_and_nacks,
        a_subscriber_commits_and_continues,
        a_group_reports_a_failure,
        a_writer_appends_updates_and_meets_a_conflict,
        nothing_in_the_buffer_overtakes_a_parked_message,
    ],
)


@pytest.fixture(scope="module")
def released_broker() -> Iterator[Broker]:
    with closing(Broker(RELEASED / "source/leat")) as broker:
        yield broker


@each_scenario
def test_released_clients(
    scenario: Callable[[Stage], None], broker: Broker, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for client, command in RELEASED_DRIVERS.items():
        monkeypatch.setitem(DRIVERS, client, command)
    together(scenario, [Stage(client, broker, name, tmp_path) for client in CLIENTS])


@each_scenario
def test_released_broker(scenario: Callable[[Stage], None], released_broker: Broker, name: str, tmp_path: Path) -> None:
    together(scenario, [Stage(client, released_broker, name, tmp_path) for client in CLIENTS])


def test_an_inbox_is_shared_with_the_release(
    broker: Broker, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In a rolling deployment, each version gets a message whose effect the other has committed."""

    def scenario(s: Stage) -> None:
        model, errors = ReadModel(s), queue(s, "errors", maxDeliveries=1)
        billing = queue(s, "billing", deadLetterTo=errors.channel, deadLetterKeep=False)
        orders, versions = fan_out(s, billing), [s.client, "released-" + s.client]
        for effects, (first, second) in enumerate([versions, versions[::-1]], 1):
            orders.publish("apply")
            reject(billing)
            errors.client = first
            assert drain(errors, model) == effects
            assert errors.call("POST", "queues/{name}/dead-letters/recover", {"all": True})["recovered"] == 1
            errors.client = second
            assert drain(errors, model) == effects

    for client, command in RELEASED_DRIVERS.items():
        monkeypatch.setitem(DRIVERS, "released-" + client, command)
    together(scenario, [Stage(client, broker, name, tmp_path) for client in CLIENTS])


def needs(client: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(client not in CLIENTS, reason=f"LEAT_CLIENTS leaves out {client}")


@pytest.fixture
def stream(released_broker: Broker, name: str) -> str:
    """A versioned stream of the release's broker."""
    with leat.Client(released_broker.url) as client:
        client.declare(name, kind="stream", policy={"versioned": True})
    return name


def assert_only_used_fields(client: str, recorder: Recorder, silent: set[str]) -> None:
    """:param silent: the methods that should have made a request, but have not."""
    faults = [
        f"{name}: {sorted(found)}" for name, found in recorder.faults.items() if name not in NEED_TODAYS_BROKER[client]
    ]
    assert not faults and not silent, "\n".join(faults + [f"no request: {name}" for name in sorted(silent)])
    assert set(recorder.faults) == NEED_TODAYS_BROKER[client], "the release has these now"


@needs("go")
def test_each_method_in_go(released_broker: Broker, stream: str, tmp_path: Path) -> None:
    """The driver finds the methods by reflection. Their arguments may make no sense, so their writes are only checked."""
    local = {"AddTrace", "AsOf", "Causes", "Close", "MaxAge", "Name", "OnWarning", "SkipDamaged", "URL", "WithTracing"}
    local |= {"Publisher.Close"}

    def scenario(s: Stage) -> None:
        with recording(released_broker.url, only_reads=True) as recorder:
            driver = s.start("methods", url=recorder.url, channel=stream)
            assert driver.process.wait(120) == 0
        types = [(name, zero) for name, zero in driver.said("type", "zero") if name in recorder.schemas]
        assert {"TransactionAck", "NackFrame"} < dict(types).keys()
        for name, zero in types:
            recorder.check(name, zero, recorder.schemas[name])
        assert_only_used_fields("go", recorder, set(driver.said("method", "name")) - local - recorder.senders)

    Stage("go", released_broker, stream, tmp_path).play(scenario)


@needs("go")
def test_later_steps_in_go(released_broker: Broker, name: str, tmp_path: Path) -> None:
    """Runs what the test above cannot reach: the steps after a write, and the packages pgtx and projection."""

    def scenario(s: Stage) -> None:
        model, requests = ReadModel(s), queue(s, "requests")
        ids = s.publish("")
        model.run()
        requests.publish("forward")
        worker = requests.start("consume")
        assert requests.start("request", timeout=50, messages=[{"value": "1"}]).says(1, "reply", "value") == [[1]]
        assert len(worker.says(3, "end", "id")) == 3 and model.applied() == ids

    Stage("go", released_broker, name, tmp_path).play(scenario)


@needs("python")
def test_each_method_in_python(released_broker: Broker, stream: str) -> None:
    with leat.Client(released_broker.url) as client:
        calls = calls_on(stream, client.call("GET", "/v1/status")["databaseUrl"])
    assert set(calls) == {name for name in dir(leat.Client) + dir(leat.AsyncClient) if not name.startswith("_")}
    with recording(released_broker.url) as recorder:
        for name, call in calls.items():
            try:
                with leat.Client(recorder.url, name=name) as client:
                    call(client)
            except (leat.Error, psycopg.Error) as error:
                recorder.faults[name].add(str(error))
    assert_only_used_fields("python", recorder, set(calls) - {"close", "publish_tx", "cancel_tx"} - recorder.senders)


@needs("typescript")
def test_each_method_in_typescript(released_broker: Broker, stream: str, tmp_path: Path) -> None:
    methods = set(re.findall(r"^### Client\.(\w+)", (REFERENCE / "typescript.md").read_text(), re.MULTILINE))

    def scenario(s: Stage) -> None:
        with recording(released_broker.url) as recorder:
            driver = s.start("methods", url=recorder.url, channel=stream)
            assert driver.process.wait(120) == 0
        assert set(driver.said("method", "name")) == methods
        for name, error in driver.said("failed", "failure"):
            recorder.faults[name].add(error)
        assert_only_used_fields("typescript", recorder, methods - {"publishTx", "cancelTx"} - recorder.senders)

    Stage("typescript", released_broker, stream, tmp_path).play(scenario)


WITHOUT_BROKER = re.compile(
    "completion|config (import|schema)|context|help|migrate|openapi|outbox|restore|sandbox|serve|signing-key"
    "|token recover|version"
)
ARGUMENTS = {
    "alter": "1 1 --priority 1",
    "archive": "--to archive",
    "cancel": "1 1",
    "channel alter": "1 --lease 1s",
    "circuit close": "1 ann",
    "dead-letters purge": "1 --id 1 --yes",
    "dead-letters recover": "1 --id 1",
    "dead-letters return": "1 --id 1",
    "erase": "--id 1 --yes",
    "link alter": "1 --rewrite-key ann",
    "mirror declare": "1 --stream 1 --to kafka://127.0.0.1/1",
    "point alter": "1 1 --max-attempts 1",
    "point reset": "1 1 --from earliest",
    "purge": "1 --yes",
    "reconcile": "1 2",
    "relay declare": "1 --table outbox --to 1",
    "schedule declare": "1 1 --cron @daily --to 1",
    "transact": "-",
    "user alter": "1 --disabled",
}
"""for the commands that need more than the operands of their usage"""


@needs("go")
def test_each_command(released_broker: Broker, stream: str, tmp_path: Path) -> None:
    usages = re.findall(r"^\| `leat ([a-z -]+?)((?: [<[].*?)?)` \|", (REFERENCE / "cli.md").read_text(), re.MULTILINE)
    commands = {command: operands for command, operands in usages if not WITHOUT_BROKER.match(command)}
    assert len(commands) > 100
    silent = set()
    with recording(released_broker.url, only_reads=True) as recorder:
        for command, operands in commands.items():
            names = re.findall(r"<(.*?)>", operands)
            arguments = [stream if name in ("channel", "stream", "source", "target") else "1" for name in names]
            arguments = ARGUMENTS[command].split() if command in ARGUMENTS else arguments
            line = [str(LEAT), *command.split(), *arguments, "--url", recorder.url, "--client", command]
            ran = subprocess.run(line, cwd=tmp_path, input="{}", capture_output=True, text=True, timeout=60)
            if command not in recorder.senders:
                silent.add(f"{command}: {ran.stderr}")
    assert_only_used_fields("leat", recorder, silent)
