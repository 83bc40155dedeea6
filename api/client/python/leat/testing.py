"""Tests an application on a real broker. With pytest, use the fixture leat_broker. See docs/guides/testing.md.

The brokers come from leat sandbox. This module starts it once for each process, from LEAT_PROGRAM or the PATH, unless
LEAT_SANDBOX_URL names a running one.
"""

from __future__ import annotations

import asyncio
import atexit
import functools
import inspect
import itertools
import json
import os
import selectors
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import KW_ONLY, dataclass
from datetime import UTC, datetime
from http.client import HTTPConnection, HTTPResponse
from pathlib import Path
from typing import Any, Self, TypedDict, Unpack
from urllib.parse import urlsplit

from leat._causes import id_of
from leat._client import AsyncClient
from leat._decoders import Decoder, decoding
from leat._errors import Error
from leat._history import key_of
from leat._message import Message
from leat._payload import dumps, encode
from leat._sync import Client
from leat._tx import TxOptions
from leat._values import Duration, Key, duration, seconds

__all__ = ["Broker", "Expected", "message"]
__tracebackhide__ = True  # pytest then shows a failure at the line of the test

_ADVICE = (
    "Install leat (docs/operations/install.md in its repository) into the PATH, set LEAT_PROGRAM to its path, "
    "or set LEAT_SANDBOX_URL to the URL that a running leat sandbox has printed."
)


class DrainOptions(TypedDict, total=False):
    """See Broker.drain."""

    point: str
    connect: Callable[[], Any]
    table: str
    decode: Decoder


@dataclass(frozen=True)
class Expected:
    """Takes the place of a payload in assert_published, to check more of a message. None is not checked."""

    payload: Any
    _: KW_ONLY
    key: Key | None = None
    headers: Mapping[str, Any] | None = None
    """the message may have more"""
    delay: Duration | None = None
    """that the message was published with"""


class Broker:
    """An empty broker for one test. Use it with `with`, or close it. A failed check raises AssertionError."""

    def __init__(self, config: str | os.PathLike[str] | None = None, *, timeout: Duration = 30) -> None:
        """:param config: a configuration file, which is applied without its users, mirrors and relays."""
        self.timeout = timeout
        """bounds drain and wait"""
        self._workers: list[threading.Thread] = []
        self._failures: list[BaseException] = []
        self._closing = threading.Event()
        self._prefetch: int | None = None
        self._clients: list[Client] = []
        file = Path(config).read_bytes() if config else b""
        with ExitStack() as stack:
            loan = json.loads(_post(stack, _sandbox() + "/brokers", file).readline())
            self._loan = stack.pop_all()  # the sandbox deletes the broker when this connection ends
        self._control: str = loan["controlUrl"]
        self.url: str = loan["url"]
        self.database_url: str = loan["databaseUrl"]
        """of the broker's database, where the application may create its tables"""
        self._application_url_file = Path(loan["applicationUrlFile"])
        self.client = Client(self.url, name="test")

    @property
    def application_url(self) -> str:
        """of the same database as database_url, with a port and a password instead of a Unix socket. Every driver and
        ORM parses that form"""
        return self._application_url_file.read_text().strip()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stops the workers, and deletes the broker. Raises what a worker has raised."""
        self._closing.set()
        with self._loan:
            for _ in range(150):  # close the clients repeatedly, as a worker may start late; handlers get 10 s to end
                for client in self.client, *self._clients:
                    client.close()
                if not (running := [worker for worker in self._workers if worker.is_alive()]):
                    break
                running[0].join(0.1)
            else:
                raise AssertionError("a worker does not stop: it has to consume with the client that start gives it")
        self._check_workers()

    def publish(self, channel: str, payload: Any, **options: Unpack[TxOptions]) -> int:
        """Publishes a message as Client.publish does, and returns its id."""
        return self.client.publish(channel, payload, **options)["messageId"]

    def run_schedule(self, name: str) -> int:
        """Publishes the message of a schedule now, and returns its id."""
        return int(self.client.call("POST", "/v1/schedules/{name}/run", name=name)["messageId"])

    def drain(self, queue: str, handle: Callable[..., Any], **options: Unpack[DrainOptions]) -> int:
        """Runs a handler until a queue or a stream is finished, and returns how often it has called it.

        A queue is finished when only dead letters and deliberately delayed messages are left. A message that fails is
        retried without its backoff. An AssertionError of the handler is raised again at the end, to fail the test.

        :param queue: the name of a queue or a stream.
        :param options: for a stream, the replication point in point. The handler then runs as in subscribe, from the
            earliest message, so its exception is raised. With connect, and perhaps table, it runs as in project.
            decode is the handler's decoder, as in consume.
        """
        return asyncio.run(self.drain_async(queue, handle, **options))

    async def drain_async(self, queue: str, handle: Callable[..., Any], **options: Unpack[DrainOptions]) -> int:
        """Does the same as drain in the running event loop, which the clients of an async handler belong to."""
        calls = 0
        failed: list[BaseException] = []

        @contextmanager
        def recording() -> Iterator[None]:
            try:
                yield
            except BaseException as error:
                if _fails_a_test(error):
                    failed.append(error)
                raise

        def plain(*arguments: Any) -> Any:
            nonlocal calls
            calls += 1
            with recording():
                result = handle(*arguments)
            return finish(result) if inspect.isawaitable(result) else result

        async def finish(result: Awaitable[None]) -> None:
            with recording():
                await result

        async def awaiting(*arguments: Any) -> None:
            await plain(*arguments)

        async with AsyncClient(self.url, name="test") as client:
            counted = awaiting if inspect.iscoroutinefunction(handle) else plain
            of_stream, decode = options.keys() - {"decode"}, options.get("decode")
            if not of_stream:
                work = client.consume(queue, counted, prefetch=self._prefetch, decode=decode)
            elif of_stream == {"point"}:
                work = client.subscribe(queue, counted, point=options["point"], decode=decode)
            else:
                work = client.project(queue, handle=counted, **options)
            action = "drain-point" if of_stream else "drain"
            consuming = asyncio.create_task(work)
            drained = asyncio.create_task(self._call_async(action, channel=queue, point=options.get("point")))
            try:
                done, _ = await asyncio.wait({consuming, drained}, return_when=asyncio.FIRST_COMPLETED)
            finally:
                consuming.cancel()
                drained.cancel()
                await asyncio.gather(consuming, drained, return_exceptions=True)
        if failed:
            raise failed[0]
        (drained if drained in done else consuming).result()  # a handler may end the consumer with Stop
        return calls

    def start(self, worker: Callable[[Any], object]) -> None:
        """Runs a worker in a thread until the test ends.

        :param worker: gets a Client to consume or subscribe with. An async function gets an AsyncClient.
        """

        async def work_async() -> None:
            async with AsyncClient(self.url, name="test") as client:
                task = asyncio.ensure_future(worker(client))  # type: ignore[call-overload]
                while not task.done() and not self._closing.is_set():
                    await asyncio.wait({task}, timeout=0.02)
                task.cancel()
                while not (await asyncio.wait({task}, timeout=1))[0]:
                    await client.close()  # stops a worker that lost the cancellation, as can happen in psycopg
                with suppress(asyncio.CancelledError):
                    await task

        def work(client: Client) -> None:
            try:
                asyncio.run(work_async()) if inspect.iscoroutinefunction(worker) else worker(client)
            except asyncio.CancelledError:
                pass  # closing the client cancelled a worker that had not begun to consume
            except BaseException as error:
                self._failures.append(error)

        self._clients.append(Client(self.url, name="test"))
        self._workers.append(threading.Thread(target=work, args=[self._clients[-1]], name="leat worker", daemon=True))
        self._workers[-1].start()

    def wait(self, message: int | Message) -> None:
        """Returns when the workers have finished everything that a message has set off, and skips backoffs meanwhile.

        A dead letter or a stopped replication point in the flow is a failure, and so is an exception of a worker.
        """
        try:
            self._call("wait", lambda: bool(self._failures), messageId=id_of("wait", message))
        finally:
            self._check_workers()  # report a dead worker rather than the timeout

    def skip_delays(self, by: Duration | None = None) -> int:
        """Makes the delayed messages of all queues due, and returns their number. They come in the order of due times.

        It also ends the cool-down of each open circuit, so the next drain or wait includes its probe.

        :param by: lets only this much time pass. Messages and circuits with more time left are then due that much sooner.
        """
        self._prefetch = 1  # messages that were due days apart must not be in flight together: one may cancel the next
        result = self._call("skip-delays") if by is None else self._call("skip-time", by=duration("by", by))
        return int(result["skipped"])

    def published(self, channel: str) -> list[Message]:
        """Returns the messages that a channel has received, in order, also copies and consumed ones.

        Their fields are a types.StoredMessage, with the current state.
        """
        return [Message.of(fields) for fields in self._call("published", channel=channel)["messages"]]

    def assert_published(self, channel: str, *payloads: Any, cancelled: bool = True) -> None:
        """Fails unless a channel has received exactly these payloads, in this order.

        A JSON object may have more fields than the expected one. Without payloads, the channel must have got nothing.

        :param payloads: an Expected in the place of a payload checks more of the message.
        :param cancelled: False leaves out the messages that were cancelled or replaced.
        """
        expected = [
            encode(e.payload, None, e.headers) | {"key": e.key and key_of(e.key), "delay": duration("delay", e.delay)}
            for e in (payload if isinstance(payload, Expected) else Expected(payload) for payload in payloads)
        ]
        plain = cancelled and not any(isinstance(payload, Expected) for payload in payloads)
        action = "assert" if plain else "assert-messages"
        self._call(action, channel=channel, expected=expected, withoutCancelled=not cancelled)

    def _check_workers(self) -> None:
        if self._failures:
            raise self._failures.pop(0)

    def _command(self, arguments: Mapping[str, Any]) -> dict[str, Any]:
        return {**arguments, "timeout": seconds("timeout", self.timeout)}

    def _call(self, action: str, give_up: Callable[[], bool] = lambda: False, **arguments: Any) -> Any:
        body = dumps(self._command(arguments)).encode()
        with ExitStack() as stack:
            return json.load(_post(stack, f"{self._control}/{action}", body, give_up))

    async def _call_async(self, action: str, **arguments: Any) -> None:
        async with AsyncClient(self._control) as sandbox:
            try:
                await sandbox.call("POST", f"/{action}", self._command(arguments))
            except Error as error:
                raise AssertionError(error.detail) from None


def _fails_a_test(error: BaseException) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return any(map(_fails_a_test, error.exceptions))
    pytest = sys.modules.get("pytest")  # its fail and raises do not use AssertionError
    return isinstance(error, AssertionError) or (pytest is not None and isinstance(error, pytest.fail.Exception))


_ids = itertools.count(1)  # distinct ids, or an inbox would drop the messages as redeliveries


def message(
    payload: Any,
    *,
    key: Key = "",
    headers: Mapping[str, Any] | None = None,
    content_type: str | None = None,
    attempt: int = 1,
    decode: Decoder | None = None,
) -> Message:
    """Returns the message that a handler would get for this payload, for calling the handler without a broker.

    :param decode: the handler's decoder. If it refuses the payload, this raises PayloadError.
    """
    id, content = next(_ids), json.loads(dumps(encode(payload, content_type, headers)))
    content.setdefault("contentType", "application/json" if "payload" in content else "application/octet-stream")
    fields = {"messageId": id, "originMessageId": id, "routingKey": str(key), "attempt": attempt}
    made = Message.of(content | fields | {"publishedAt": datetime.now(UTC).isoformat()})
    return made if decode is None else decoding(decode)(made)


_starting = threading.Lock()


def _sandbox() -> str:
    with _starting:
        return os.environ.get("LEAT_SANDBOX_URL", "").rstrip("/") or _start(os.environ.get("LEAT_PROGRAM") or "leat")


@functools.cache
def _start(name: str) -> str:
    """Starts a sandbox, which stops when this process ends and thereby closes its stdin."""
    program = shutil.which(name)
    if not program:
        raise RuntimeError(f"There is no program {name}. {_ADVICE}")
    with tempfile.TemporaryFile("w+") as log:
        command, pipe = [os.path.abspath(program), "sandbox", "--attached"], subprocess.PIPE
        process = subprocess.Popen(command, cwd=tempfile.gettempdir(), stdin=pipe, stdout=pipe, stderr=log, text=True)
        assert process.stdout
        if url := process.stdout.readline().strip():
            atexit.register(_stop, process)
            return str(url)
        process.communicate()
        log.seek(0)
        raise RuntimeError(f"{program} sandbox did not start: {log.read()}")


def _stop(process: subprocess.Popen[str]) -> None:
    with suppress(subprocess.TimeoutExpired):  # the sandbox may not exit if a forked child holds its stdin open
        process.communicate(timeout=10)


def _post(stack: ExitStack, url: str, body: bytes, give_up: Callable[[], bool] = lambda: False) -> HTTPResponse:
    """Calls the sandbox, and returns a successful response. The stack closes the connection.

    :param give_up: returns whether a worker has failed, so that the response is not worth waiting for.
    """
    address = urlsplit(url)
    connection = stack.enter_context(closing(HTTPConnection(address.netloc)))
    try:
        connection.request("POST", address.path, body)
        with selectors.DefaultSelector() as selector:
            selector.register(connection.sock, selectors.EVENT_READ)
            while not selector.select(0.02):
                if give_up():
                    raise AssertionError("a worker has failed")
        response = stack.enter_context(connection.getresponse())
    except OSError as error:
        raise RuntimeError(f"The sandbox at {address.netloc} cannot be reached: {error}") from None
    if response.status < 300:
        return response
    with suppress(ValueError, TypeError, KeyError):
        if (problem := json.load(response))["code"] == "test_failed":
            raise AssertionError(problem["detail"])
    raise RuntimeError(f"{address.netloc} is not a leat sandbox, and tests never use an ordinary broker. {_ADVICE}")
