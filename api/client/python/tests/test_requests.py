"""How requests reach the broker, and what happens to the threads that wait for them."""

from __future__ import annotations

import asyncio
import inspect
import json
import signal
import socket
import socketserver
import ssl
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
from conftest import Broker
from network import Network

import leat
from leat._pool import Connection


class Stub(BaseHTTPRequestHandler):
    """Passes each request to the function of its server, which returns the status, headers and body of a response."""

    protocol_version = "HTTP/1.1"
    server: Any

    def respond(self) -> None:
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if (response := self.server.respond(self)) is None:
            self.close_connection = True
            return
        status, headers, body = response
        with suppress(OSError):  # the client may have left
            self.send_response(status)
            for name, value in {**headers, "Content-Length": str(len(body))}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

    do_GET = do_POST = do_PUT = do_DELETE = respond


@contextmanager
def serving(respond: Callable[[Stub], Any], server: Any = None) -> Iterator[str]:
    with server or ThreadingHTTPServer(("127.0.0.1", 0), Stub) as server:
        server.respond, server.daemon_threads = respond, True
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield f"http://127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()


def echo(request: Stub) -> Any:
    seen = [request.command, request.path, request.body.decode(), request.headers["Authorization"]]
    return 200, {}, json.dumps(seen).encode()


@pytest.fixture(params=[leat.Client, leat.AsyncClient])
def call(request: pytest.FixtureRequest) -> Callable[..., Any]:
    """Makes one call with a new client of each kind."""

    def call(url: str, method: str, path: str, body: object = None, **options: Any) -> Any:
        async def settled(result: Any) -> Any:
            return await result if inspect.isawaitable(result) else result

        async def main() -> Any:
            client = request.param(url, **options)
            try:
                return await settled(client.call(method, path, body))
            finally:
                await settled(client.close())

        return asyncio.run(main())

    return call


def test_tls_and_unix_sockets(call: Callable[..., Any], tmp_path: Path) -> None:
    certificate = tmp_path / "certificate.pem"
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost".split()
    command += "-addext", "subjectAltName=DNS:localhost", "-keyout", f"{tmp_path}/key.pem", "-out", str(certificate)
    subprocess.run(command, check=True, capture_output=True)
    context, server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ThreadingHTTPServer(("127.0.0.1", 0), Stub)
    context.load_cert_chain(certificate, tmp_path / "key.pem")
    server.socket = context.wrap_socket(server.socket, server_side=True)
    with serving(echo, server):
        url, trusting = f"https://localhost:{server.server_port}", ssl.create_default_context(cafile=certificate)
        assert call(url + "/below", "GET", "/ü", ssl=trusting, token="t") == ["GET", "/below/%C3%BC", "", "Bearer t"]
        for wrong, options in (url, {}), (url.replace("localhost", "127.0.0.1"), {"ssl": trusting}):
            with pytest.raises(leat.Error, match="unreachable: .*CERTIFICATE_VERIFY_FAILED"):
                call(wrong, "GET", "/", **options)

    class Unix(Stub):
        def log_message(self, *_: Any) -> None:
            """It would need the client's network address."""

    with serving(echo, socketserver.ThreadingUnixStreamServer(f"{tmp_path}/s", Unix)):
        assert call(f"unix:{tmp_path}/s", "post", "/a?b=1", 7) == ["POST", "/a?b=1", "7", None]


def test_redirects_keep_the_method_or_fail(call: Callable[..., Any]) -> None:
    def redirect(request: Stub) -> Any:
        status, _, location = request.path[1:].partition("/")
        return (int(status), {"Location": location or request.path}, b"") if status.isdigit() else echo(request)

    with serving(redirect) as url, serving(echo) as other:
        for method, statuses in {"GET": (301, 303), "PUT": (301, 302, 307), "POST": (307, 308)}.items():
            for status in statuses:
                assert call(url, method, f"/{status}//new", 1, token="t") == [method, "/new", "1", "Bearer t"]
        assert call(url, "POST", f"/308/{other}/new", 1, token="t") == ["POST", "/new", "1", None]
        for method, status in ("POST", 301), ("POST", 302), ("POST", 303), ("DELETE", 303):
            with pytest.raises(leat.Error, match=f"unexpected_answer: .* the new address is {url}/new") as refused:
                call(url, method, f"/{status}//new")
            assert (refused.value.status, refused.value.retryable, refused.value.uncertain) == (status, False, False)
        with pytest.raises(leat.Error, match="unexpected_answer: .* 307"):
            call(url, "GET", "/307/")  # redirects to itself
        assert call(other.replace("//", "//ann:p%40ss@"), "GET", "/")[3] == "Basic YW5uOnBAc3M="


def test_a_response_of_a_proxy_is_not_taken_for_the_brokers(call: Callable[..., Any]) -> None:
    for response in (200, {}, b"<html>"), (404, {"Content-Type": "application/problem+json"}, b'{"title":"no route"}'):
        with serving(lambda _, r=response: r) as url, pytest.raises(leat.Error, match="unexpected_answer"):  # type: ignore[misc]
            call(url, "GET", "/")


@pytest.mark.parametrize("page", [(200, {}, b"<h1>Back soon</h1>"), (302, {}, b""), (503, {}, b"")])
def test_a_first_connection_outlasts_a_maintenance_page(page: Any) -> None:
    responses = iter([page, (404, {}, b"")])
    with serving(lambda _: next(responses)) as url, leat.Client(url) as client, pytest.raises(leat.Error, match="404"):
        client.consume("q", print)


def test_the_cookies_of_a_proxy_go_back_to_it(call: Callable[..., Any]) -> None:
    def proxy(request: Stub) -> Any:
        seen.append(request.headers["Cookie"])
        if request.path == "/login":
            return 302, {"Set-Cookie": "session=ann; Path=/; HttpOnly", "Location": "/"}, b""
        if request.path == "/away":
            return 302, {"Set-Cookie": "session=1", "Location": url.replace("localhost", "127.0.0.1") + "/"}, b""
        return (200, {}, b"1") if request.path == "/" else (404, {}, b"")

    seen: list[str | None] = []
    with serving(proxy) as url:
        url = url.replace("127.0.0.1", "localhost")  # aiohttp takes no cookies from IP addresses
        assert call(url, "GET", "/away") == call(url, "GET", "/login") == 1
        with leat.Client(url) as client, pytest.raises(leat.Error, match="404"):
            client.call("GET", "/login")
            client.consume("q", print)
    assert seen == [None, None, None, "session=ann", None, "session=ann", "session=ann"]


def test_only_idempotent_writes_are_repeated_on_a_stale_connection() -> None:
    used: set[Stub] = set()

    def once_per_connection(request: Stub) -> Any:
        stale = request in used
        used.add(request)
        return None if stale else echo(request)

    with serving(once_per_connection) as url, leat.Client(url) as client:
        for method in "GET", "PUT", "DELETE":
            assert client.call(method, "/")[0] == method
        with pytest.raises(leat.Error, match="connection_lost"):
            client.call("POST", "/")


def test_proxies_are_used_on_request(call: Callable[..., Any], monkeypatch: pytest.MonkeyPatch) -> None:
    def credentials(request: Stub) -> Any:
        return 200, {}, json.dumps(request.headers["Proxy-Authorization"]).encode()

    with serving(echo) as url, serving(credentials) as proxy:
        monkeypatch.setenv("http_proxy", f"ann:p%40ss@{urlsplit(proxy).netloc}")
        monkeypatch.setenv("no_proxy", "")
        assert call(url, "GET", "/")[0] == "GET"
        assert call(url, "GET", "/", trust_env=True) == "Basic YW5uOnBAc3M="
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        assert call(url, "GET", "/", trust_env=True)[0] == "GET"


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.005)


class Gate:
    """A broker that keeps each publish waiting until the test lets it pass."""

    def __init__(self) -> None:
        self.batches: list[list[Any]] = []
        self.passes = threading.Semaphore(0)

    def __call__(self, request: Stub) -> Any:
        payloads = [message["payload"] for message in json.loads(request.body)["messages"]]
        self.batches.append(payloads)
        assert self.passes.acquire(timeout=60)
        return 200, {}, json.dumps({"messages": [{"messageId": payload} for payload in payloads]}).encode()


def waiting(client: leat.Client) -> int:
    return sum(len(publisher.pending) for publisher in [*client._current().shared.values()])


def test_threads_share_a_request_and_close_waits_for_it() -> None:
    gate = Gate()
    with serving(gate) as url, leat.Client(url) as client, ThreadPoolExecutor(11) as threads:
        published = [threads.submit(client.publish, "q", 0)]
        until(lambda: gate.batches)
        published += [threads.submit(client.publish, "q", n) for n in range(1, 10)]
        until(lambda: waiting(client) == 10)
        closed = threads.submit(client.close)
        until(lambda: not client._by_process)
        gate.passes.release(2)
        closed.result()
        assert [each.result()["messageId"] for each in published] == list(range(10))
    assert [sorted(batch) for batch in gate.batches] == [[0], list(range(1, 10))]


def test_an_interrupted_sender_fails_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    """As at a Timeout of gevent. The request may have arrived, so only a message with a dedup id is sent again."""

    class Timeout(BaseException):
        pass

    def exchange(*arguments: Any) -> Any:
        response = original(*arguments)
        if len(gate.batches) == 2:
            raise Timeout
        return response

    gate, original = Gate(), Connection.exchange
    monkeypatch.setattr(Connection, "exchange", exchange)
    with serving(gate) as url, leat.Client(url) as client, ThreadPoolExecutor(5) as threads:
        threads.submit(client.publish, "q", 0)
        until(lambda: gate.batches)
        calls = {n: threads.submit(client.publish, "q", n, dedup_id=None if n < 3 else "") for n in range(1, 5)}
        until(lambda: waiting(client) == 5)
        gate.passes.release(3)
        errors = {n: call.exception() for n, call in calls.items()}
    [sender] = (n for n, error in errors.items() if isinstance(error, Timeout))
    assert sorted(gate.batches[2]) == [n for n in (1, 2) if n != sender] == [n for n in errors if not errors[n]]
    assert all(isinstance(error := errors[n], leat.Error) and error.uncertain for n in {3, 4} - {sender})


@pytest.mark.parametrize("during", ["request", "token"])
def test_a_signal_handler_may_publish_and_close(broker: Broker, name: str, during: str, monkeypatch: Any) -> None:
    """The signal interrupts a publish, and close waits for a handler that publishes to the same channel."""

    def signal_at(step: str) -> None:
        if step == during and threading.current_thread() is threading.main_thread() and not signalled.is_set():
            signal.raise_signal(signal.SIGUSR1)

    def on_signal(*_: object) -> None:
        signalled.set()
        client.publish(out, "signal")
        client.close()

    def handle(_: leat.Message) -> None:
        began.set()
        assert signalled.wait(60)
        published = threads.submit(client.publish, out, "handler")
        results.append(bool(wait([published], timeout=30).done))

    def token() -> str:
        signal_at("token")
        return ""

    def exchange(*arguments: Any) -> Any:
        signal_at("request")
        return original(*arguments)

    began, signalled, results, out = threading.Event(), threading.Event(), list[bool](), name + ".out"
    original, before = Connection.exchange, signal.signal(signal.SIGUSR1, on_signal)
    with leat.Client(broker.url) as setup, leat.Client(broker.url, token=token) as client:
        setup.declare(name)
        setup.declare(out)
        setup.publish(name, 1)
        with ThreadPoolExecutor(2) as threads:
            threads.submit(client.consume, name, handle)
            assert began.wait(60)
            monkeypatch.setattr(Connection, "exchange", exchange)
            client.publish(out, "main")
        signal.signal(signal.SIGUSR1, before)
        assert results == [True]
        assert setup.call("GET", "/v1/channels/{name}", name=out)["counts"]["ready"] == 3


def test_close_ends_the_calls_of_other_threads(broker: Broker, name: str) -> None:
    with leat.Client(broker.url) as client, ThreadPoolExecutor(2) as threads:
        client.declare(name)
        client.declare(name + ".idle")
        poll = threads.submit(client.call, "POST", "/v1/queues/{name}/poll", {"wait": "30s"}, name=name + ".idle")
        request = threads.submit(client.request, name, 1, timeout="1h")
        until(lambda: client.call("GET", "/v1/channels/{name}", name=name)["counts"]["ready"])
        until(lambda: len(client._current().pool.busy) == 2)
        client.close()
        with pytest.raises(leat.Error, match="connection_lost: the client was closed"):
            poll.result()
        with pytest.raises(asyncio.CancelledError):
            request.result()
        with pytest.raises(leat.Error, match="timeout: no reply"):  # and the client connects again
            client.request(name, 2, timeout=0.1)


def test_a_slow_key_does_not_keep_a_subscription_from_reconnecting(broker: Broker, name: str) -> None:
    other, in_time = threading.Event(), list[bool]()

    def handle(message: leat.Message) -> None:
        if message.payload == "slow":
            network.cut()
            direct.publish(name, "other", key="bob")
            in_time.append(other.wait(30))
            raise leat.Stop
        other.set()

    with leat.Client(broker.url) as direct, closing(Network(broker.port)) as network:
        direct.declare(name, kind="stream")
        messages = [{"payload": payload, "routingKey": "ann"} for payload in ("slow", "behind")]
        direct.call("POST", "/v1/channels/{name}/messages", {"messages": messages}, name=name)
        with leat.Client(network.url) as client:
            client.subscribe(name, handle, start="earliest", concurrency=2)
    assert in_time == [True]


def test_the_programs_functions_run_outside_the_event_loop(broker: Broker, name: str) -> None:
    places: set[tuple[str, bool, bool]] = set()

    def note(kind: str) -> list[str]:
        places.add((kind, threading.current_thread() is threading.main_thread(), bool(asyncio._get_running_loop())))
        return [kind]

    async def later(kind: str) -> list[str]:
        await asyncio.sleep(0.001)
        return [kind]

    def stop(_: leat.Message) -> None:
        raise leat.Stop

    def refuse(_: Stub) -> Any:
        return 404, {}, b""

    with leat.Client(broker.url) as client:
        client.declare(name, kind="stream", policy={"versioned": True})
        client.update(name, "k", lambda _: note("decide"))
        client.update(name, "k", lambda _: later("awaitable"))
        assert [message.payload for message in client.load(name, "k").messages] == ["decide", "awaitable"]
    with serving(refuse) as url, leat.Client(url, token=lambda: note("token")[0]) as client:
        for refused in lambda: client.declare(name), lambda: client.consume(name, stop):
            with pytest.raises(leat.Error, match="404"):
                refused()
    assert places == {("decide", True, False), ("token", True, False), ("token", False, False)}


def test_dead_addresses_of_a_name_hold_up_no_request(monkeypatch: pytest.MonkeyPatch) -> None:
    with ExitStack() as stack:
        silent = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0))
        for _ in range(3):  # with its backlog full, it drops each attempt to connect
            filler = stack.enter_context(socket.socket())
            filler.setblocking(False)
            filler.connect_ex(silent.getsockname())
        refusing = stack.enter_context(socket.socket())
        refusing.bind(("127.0.0.1", 0))
        working = "127.0.0.1", urlsplit(stack.enter_context(serving(echo))).port
        addresses = [silent.getsockname(), refusing.getsockname(), working]
        tcp = socket.AF_INET, socket.SOCK_STREAM, 0, ""
        monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: [(*tcp, address) for address in addresses])

        monkeypatch.setattr("leat._pool.CONNECT_TIMEOUT", 300)  # the system gives up earlier, but after minutes
        with leat.Client("http://broker.test") as client, ThreadPoolExecutor(1) as thread:
            assert thread.submit(client.call, "GET", "/").result(60)[:2] == ["GET", "/"]

        monkeypatch.setattr("leat._pool.CONNECT_TIMEOUT", 0.01)
        addresses[:] = [silent.getsockname()]
        with leat.Client("http://broker.test") as client, pytest.raises(leat.Error, match="unreachable: .*timed out"):
            client.call("GET", "/")


def test_plain_http_to_a_tls_port_is_explained(call: Callable[..., Any]) -> None:
    with serving(lambda _: (400, {}, b"")) as url, pytest.raises(leat.Error, match="begin its URL with https"):
        call(url, "POST", "/v1/transactions", {})


def test_the_size_limit_of_a_proxy_is_named(call: Callable[..., Any]) -> None:
    with serving(lambda _: (413, {}, b"")) as url, pytest.raises(leat.Error, match="size limit of a proxy"):
        call(url, "POST", "/v1/transactions", {})
