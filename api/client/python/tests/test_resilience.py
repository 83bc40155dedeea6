"""The contract's scenarios for what surrounds a client: proxies, rotated tokens, stalls and large backlogs.

See test_contract.py. These scenarios use more options of a job:

- tokenFile: the client reads its token from this file each time.
- trustEnv: the client uses the proxy in HTTP_PROXY.
- brief: the event "end" leaves out the payload.
- steps, with "do": "calls": one client runs these in order. Each has the method get, publish or delete.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Callable
from itertools import count
from pathlib import Path

import pytest
from conftest import Broker
from network import Network, response
from test_contract import CLIENTS, QUICK, Driver, Stage, eventually, together
from test_projections import ReadModel

import leat


def calls(s: Stage, network: Network, *methods: str) -> list[str]:
    """Returns the error of each call, or an empty string."""
    caller = s.start("calls", url=network.url, steps=[{"method": method} for method in methods])
    return caller.says(len(methods), "call", "error")


def readers(s: Stage, url: Callable[[], str], **options: object) -> dict[str, Driver]:
    """Starts a consumer and a subscription, and returns them by channel once each has handled a message."""
    stream = s.channel + ".stream"
    s.declare()
    s.api.declare(stream, kind="stream")
    started = {
        s.channel: s.start("consume", url=url(), **options),
        stream: s.start("subscribe", url=url(), channel=stream, **options),
    }
    assert_reading(s, started, "first")
    eventually(s.drained)
    return started


def assert_reading(s: Stage, started: dict[str, Driver], key: str) -> None:
    for channel in started:
        s.api.publish(channel, 1, key=key)
    eventually(lambda: all(reader.ended() or key in reader.said("end", "key") for reader in started.values()))
    assert not any(reader.ended() for reader in started.values())


def a_stall_costs_only_running_messages_an_attempt(s: Stage) -> None:
    s.declare(lease="4s", maxDeliveries=1)
    running, *prefetched = s.publish("", "", "", until=str(s.gate))
    worker = s.start("consume", url=s.broker.url)
    worker.says(1, "begin", "id")
    worker.freeze()
    eventually(lambda: not s.call("GET", "channels/{name}")["counts"]["inFlight"])
    s.gate.touch()
    worker.thaw()
    assert [letter["messageId"] for letter in s.dead_letters()] == [running]
    assert sorted(worker.said("begin", "id")) == [running, *prefetched]


def a_backlog_of_large_messages_fills_one_window(s: Stage) -> None:
    s.declare("stream")
    large = {"payload": "x" * 500_000, "headers": {"until": str(s.gate)}}
    ids = [m["messageId"] for m in s.call("POST", "channels/{name}/messages", {"messages": [large] * 24})["messages"]]
    network = s.network()
    reader = s.start("subscribe", url=network.url, point="", brief=True)
    window = (4 if s.client == "typescript" else 8) << 20  # the default
    eventually(lambda: network.received > window)
    reader.says(1, "begin", "id")
    time.sleep(0.5)  # time for the broker to send too much
    network.cut()
    time.sleep(0.5)  # and for a second connection to add another window
    assert network.received < window + (2 << 20)
    s.gate.touch()
    assert reader.says(len(ids), "end", "id") == ids


def readers_outlast_the_responses_of_a_proxy(s: Stage) -> None:
    def outage() -> Callable[[bytes], bytes | None]:
        problem = b'{"type": "about:blank", "title": "Forbidden", "status": 403}'
        left = [
            response(404),
            response(403, problem, "Content-Type: application/problem+json"),
            response(200, b"<h1>Back soon</h1>", "Content-Type: text/html"),
            response(500),
            response(521),
        ]
        current: bytes | None = None

        def respond(request: bytes) -> bytes | None:
            nonlocal current
            if b"upgrade: websocket" in request.lower():  # a client may follow each attempt with a request of its own
                current = left.pop(0) if left else None
            return current

        return respond

    started = readers(s, lambda: s.network().url)
    for network in s.networks:
        network.respond = outage()
        network.cut()
    assert_reading(s, started, "after")


def a_failure_report_outlasts_the_response_of_a_proxy(s: Stage) -> None:
    s.declare("stream")
    s.call("PUT", "streams/{name}/points/p", {"from": "earliest"})
    s.call("PATCH", "streams/{name}/points/p", {"maxAttempts": 1, "retry": QUICK})
    s.publish("throw")
    network, reports = s.network(), count()
    network.respond = lambda request: response(404) if b"/fail " in request and next(reports) == 0 else None
    assert s.start("subscribe", report=True, url=network.url).process.wait(60) != 0
    assert "no order 7" in s.point()["paused"]


def a_wrong_url_ends_a_reader_at_once(s: Stage) -> None:
    network = s.network()
    network.respond = lambda _: response(404)
    for reader in [s.start(do, url=network.url) for do in ("consume", "subscribe")]:
        assert reader.process.wait(60) != 0 and "404" in reader.err.read_text()


def only_a_reader_that_has_connected_waits_for_its_token(s: Stage) -> None:
    file = s.folder / f"{s.client}.token"
    file.write_text("not needed yet")
    connected = readers(s, lambda: s.network().url, tokenFile=str(file)).values()
    file.unlink()
    for network in s.networks:
        network.cut()
    eventually(lambda: all(file.name in reader.err.read_text() for reader in connected))
    if s.client == "go":  # it has no token function, and waits for a file: see TestAReaderWaitsForALateTokenFile
        assert not any(reader.ended() for reader in connected)
        return
    model = ReadModel(Stage(s.client, s.broker, s.channel + ".model", s.folder))  # for the offsets table
    options = {"url": s.broker.url, "database": model.url, "tokenFile": str(file)}
    for reader in [s.start(do, **options) for do in ("consume", "subscribe", "project")]:
        assert reader.process.wait(60) != 0 and reader.err.read_text().count(file.name) > 1
    assert not any(reader.ended() for reader in connected)


def a_read_is_repeated_on_a_new_connection(s: Stage) -> None:
    s.declare()
    network, requests = s.network(), count()
    network.loses_response = lambda _: next(requests) in (0, 2)  # on a new connection, and on one that was idle
    assert calls(s, network, "get", "get") == ["", ""]


def a_proxy_that_limits_responses_is_named(s: Stage) -> None:
    s.declare()
    silent, cutting, impatient = s.network(), s.network(), s.network()
    silent.loses_response = lambda _: True
    cutting.respond = lambda _: response(200, b'{"name":"orders"}', "Content-Type: application/json")[:-5]
    impatient.respond = lambda _: response(504)
    for network in silent, cutting:
        assert "a proxy may limit the time of a whole response" in calls(s, network, "get")[0]
    assert "takes longer than a proxy in front of the broker allows" in calls(s, impatient, "get")[0]


def a_redirect_never_changes_the_method(s: Stage) -> None:
    def redirecting(*statuses: int) -> Network:
        """Responds to each request with the next status."""
        network, moved, left = s.network(), f"Location: {s.broker.url}", iter(statuses)
        network.respond = lambda request: response(next(left), b"", moved + request.split()[1].decode())
        return network

    s.declare()
    followed = [(301, "get"), (302, "get"), (307, "publish"), (308, "publish")]
    refused = [(301, "publish"), (302, "publish"), (303, "publish"), (303, "delete")]
    statuses, methods = zip(*followed, *refused, strict=True)
    errors = calls(s, redirecting(*statuses), *methods)
    assert not any(errors[: len(followed)])
    assert all(f"{s.broker.url}/v1/channels/" in error for error in errors[len(followed) :])
    assert s.call("GET", "channels/{name}")["counts"]["ready"] == 2

    s.call("POST", "queues/{name}/purge", {})
    [error] = calls(s, redirecting(301), "delete")  # a client may follow this one, if it keeps the method
    if error:
        assert s.broker.url in error
    else:
        with pytest.raises(leat.Error, match="channel_not_found"):
            s.drained()


def a_proxy_from_the_environment_is_used(s: Stage) -> None:
    s.declare()
    unserved = s.closing.enter_context(socket.socket())
    unserved.bind(("127.0.0.1", 0))
    address = f"0.0.0.0:{unserved.getsockname()[1]}"  # Go uses no proxy for 127.0.0.1
    proxy = s.network()
    proxy.rewrite = lambda request: request.replace(address.encode(), f"127.0.0.1:{s.broker.port}".encode())
    s.environment = {"HTTP_PROXY": proxy.url, "http_proxy": proxy.url, "NO_PROXY": "", "no_proxy": ""}
    job = {"url": f"http://{address}", "trustEnv": True}
    assert s.start("calls", steps=[{"method": "publish"}], **job).says(1, "call", "error") == [""]
    s.start("consume", **job).says(1, "end", "id")


SCENARIOS = [
    a_stall_costs_only_running_messages_an_attempt,
    a_backlog_of_large_messages_fills_one_window,
    readers_outlast_the_responses_of_a_proxy,
    a_failure_report_outlasts_the_response_of_a_proxy,
    a_wrong_url_ends_a_reader_at_once,
    only_a_reader_that_has_connected_waits_for_its_token,
    a_read_is_repeated_on_a_new_connection,
    a_proxy_that_limits_responses_is_named,
    a_redirect_never_changes_the_method,
    a_proxy_from_the_environment_is_used,
]


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_resilience(scenario: Callable[[Stage], None], broker: Broker, name: str, tmp_path: Path) -> None:
    together(scenario, [Stage(client, broker, name, tmp_path) for client in CLIENTS])


def test_readers_follow_a_rotated_token(name: str, tmp_path: Path, request: pytest.FixtureRequest) -> None:
    """This scenario has a broker of its own, because the first user locks out the others."""

    def scenario(s: Stage) -> None:
        def issue() -> str:
            created = s.api.call("POST", "/v1/users/root/tokens", {})
            (staged := file.with_suffix(".new")).write_text(created["token"])
            staged.replace(file)
            return f"/v1/tokens/{created['id']}"

        s.api.close()
        s.api, file = leat.Client(broker.url, token=root), tmp_path / f"{s.client}.token"
        old = issue()
        started = readers(s, lambda: s.network().url, tokenFile=str(file))

        file.unlink()  # the source of tokens fails just when the readers reconnect
        for network in s.networks:
            network.cut()
        eventually(lambda: all(r.ended() or file.name in r.err.read_text() for r in started.values()))
        s.api.call("DELETE", old)
        old = issue()
        assert_reading(s, started, "issued")

        last = issue()
        before = {network: len(network.connections) for network in s.networks}
        s.api.call("DELETE", old)
        eventually(lambda: all(len(network.connections) > n for network, n in before.items()))
        assert_reading(s, started, "rotated")

        s.api.call("DELETE", last)
        for reader in *started.values(), s.start("consume", url=broker.url, tokenFile=str(file)):
            assert reader.process.wait(60) != 0 and "unauthenticated" in reader.err.read_text()

    broker = Broker()
    request.addfinalizer(broker.close)
    stages = [Stage(client, broker, name, tmp_path) for client in CLIENTS]
    root = stages[0].api.call("POST", "/v1/users", {"name": "root", "role": "admin", "token": True})["token"]
    together(scenario, stages)


def test_the_time_that_a_token_takes_does_not_count(broker: Broker, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("leat._reader.TOKEN_WITHIN", 0.05)
    calls = count()

    def token() -> str:
        time.sleep(0.1)
        if next(calls) == 0:
            raise TimeoutError("the identity provider is slow")
        return "slow"

    def stop(_: leat.Message) -> None:
        raise leat.Stop

    with leat.Client(broker.url) as client, leat.Client(broker.url, token=token) as worker:
        client.declare(name)
        order = client.publish(name, 1)["messageId"]
        worker.consume(name, stop)
        assert client.flow(order)["messages"][0]["state"] == "acked"
