from __future__ import annotations

import _thread
import asyncio
import functools
import inspect
import itertools
import logging
import math
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from leat._causes import Handling
from leat._decoders import Decoder, decoding
from leat._django import renew, renew_after
from leat._errors import Error, Stop, decisive, reason
from leat._http import connection_lost, unreachable
from leat._message import Message, pauses
from leat._signals import readers, standby, stopping_at_sigterm
from leat._threads import Threads
from leat._transport import Transport, is_from_token, lacks_secret

if TYPE_CHECKING:
    from leat._sessions import Socket

log = logging.getLogger("leat")

HANDSHAKE = 10.0
"""how long a new connection may take, in seconds"""
TOKEN_WITHIN = 5.0
"""for how many seconds a token function that lacks its secret is retried, before the first connection"""
GRACE = 10.0
"""how long async handlers may go on after the end was asked for"""

Outcome = tuple[object, BaseException | None]
"""what a plain handler has returned, and what it has raised"""


@dataclass(eq=False, slots=True)
class Item:
    """A message on its way through the client."""

    message: Message
    lane: str | None
    """messages with the same lane are handled one after another"""
    undecodable: Exception | None = None
    alone: bool = False
    """whether no other handler may run beside its own"""
    done: bool = False
    verdict: Exception | None = None
    """why it was kept from the handler. It takes the place of the handler's result"""
    in_thread: bool = False
    """whether a thread has it, which nothing can cancel"""
    cancelled: bool = False
    given_up: bool = False
    """whether it was left unhandled because it is no longer this reader's; only subscriptions set it"""
    begun: bool = False
    """whether its task has got as far as the handler; only consumers set it"""
    received: float = 0.0
    """by the clock of the event loop; only consumers set it"""
    until: float = math.inf
    """when its lease may end, by the wall clock, which goes on while a machine is suspended. From then on no handler
    begins, unless the broker confirms an extension. So a wrong clock costs only that round trip"""


@dataclass(frozen=True, slots=True)
class Work:
    """A handler, and how it is called."""

    handle: Callable[[Any], object]
    concurrency: int
    max_batch: int | None = None
    """None: the handler takes single messages"""
    decode: Decoder | None = None

    def __post_init__(self) -> None:
        for name, value in ("concurrency", self.concurrency), ("max_batch", self.max_batch):
            if value is not None and value < 1:
                raise ValueError(f"{name} must be at least 1")
        if not callable(self.handle):
            raise TypeError("the handler must be a function")
        if inspect.isgeneratorfunction(self.handle) or inspect.isasyncgenfunction(self.handle):
            raise TypeError("the handler must not be a generator, whose body would never run")


class Reader(ABC):
    """Gives the messages of a WebSocket to a handler, and reports to the broker what was handled.

    _read is the reconnect loop, _listen reads the frames of a connection, and _report writes to it. Messages
    move from self.ready to self.running; self.behind holds those blocked by an earlier message of their lane.
    """

    listed: str
    """the field of frames that has messages"""

    def __init__(self, client: Transport, path: str, work: Work, parameters: Mapping[str, Any]) -> None:
        self.client = client
        self.path = path
        self.work = work
        self.parameters = dict(parameters)
        self.loop = asyncio.get_running_loop()
        self.stopped: asyncio.Future[None] = self.loop.create_future()
        self.stop_requested = False
        """set by any thread, before the event loop gets to stop"""
        self.awaited: asyncio.Future[None] | None = None
        """what the caller's task waits for. Task.cancel cancels it at once, whereas the task wakes only later"""
        self.ended = asyncio.Event()
        self.failure: BaseException | None = None
        self.changed = asyncio.Event()
        """set when there may be something to report"""
        self.question: tuple[Any, asyncio.Future[Any]] | None = None
        self.listening: asyncio.Task[None] | None = None
        self.socket: Socket | None = None
        self.log = ""
        """the ID of the log at the latest connection"""
        self.connected = False
        """whether the address has led to the broker at least once"""
        self.token_refused = False
        """whether the broker has refused the token since the latest connection began"""

        self.has_runs = False
        """whether a handler's thread may take the next message by itself, until the reader stops"""
        self.lock = _thread.RLock()
        """guards ready, behind and running against such threads. Unlike threading's, it stays a real lock under gevent,
        so its holder must not wait for anything, not even for a log handler"""
        self.ready: deque[Item] = deque()
        self.behind: dict[str, deque[Item]] = {}
        self.running: dict[Item, asyncio.Task[BaseException | None]] = {}
        self.handlers = 0
        self.alone = False
        """whether the last handler that began needs to run alone"""
        handle = work.handle
        call = getattr(handle, "__call__", None)  # noqa: B004  of an object with an async __call__
        plain = not inspect.iscoroutinefunction(handle) and not inspect.iscoroutinefunction(call)
        self.threads = Threads(work.concurrency) if plain else None
        self.decode = None if work.decode is None else decoding(work.decode)

    # Hooks that consumers and subscriptions override.

    @abstractmethod
    def begin(self, frame: Any) -> None:
        """Handles the first frame of a connection."""

    @abstractmethod
    def hear(self, frame: Any) -> None:
        """Handles any later frame."""

    @abstractmethod
    def finish(self, batch: list[Item], error: BaseException | None) -> None:
        """Processes the result of a handler."""

    @abstractmethod
    async def report(self, socket: Socket) -> bool:
        """Reports what was handled, and returns whether there was anything."""

    @abstractmethod
    def lose(self, error: Error) -> None:
        """Handles the loss of a connection."""

    @abstractmethod
    def decoded(self, batch: list[Item], decode: Callable[[Message], Message]) -> list[Message]:
        """Returns the messages for a handler that has a decoder. It runs in the handler's thread."""

    async def is_final(self, error: Error) -> bool:
        """Returns whether connecting again cannot help, by the table in docs/reference/client-contract.md."""
        if error.retryable or error.uncertain:
            return False
        if error.code == "unauthenticated":  # the token may have a successor by now
            final, self.token_refused = self.token_refused or not self.connected, True
            return final
        return error.code != "unexpected_answer" or not self.connected

    async def await_room(self) -> None:  # noqa: B027  optional
        """Returns when the client can take the messages of a new connection."""

    def batch_limit(self, item: Item) -> int:
        """Returns the size of the largest batch that a message may be in."""
        return 1 if item.alone or item.undecodable is not None else self.work.max_batch or 1

    # Connection management.

    async def run(self) -> None:
        """Reads until stop, an error or a cancellation. Then running handlers may finish."""
        with stopping_at_sigterm():
            await self._run()

    async def _run(self) -> None:
        readers.add(self)
        if standby.fired:
            self.stop()
        reading = asyncio.create_task(self._read())
        self.awaited = asyncio.shield(reading)
        try:
            await self.awaited
        except asyncio.CancelledError:
            self.stop()
            await reading  # a second cancellation aborts this wait
            raise
        finally:
            readers.discard(self)
            self.stop()
            self.cancel(self.running, threads=reading.cancelled())
            if self.running:
                await asyncio.wait(self.running.values())
            if self.threads:
                self.threads.close()
            self.ended.set()

    def request_stop(self) -> None:
        """Stops the reader from any thread, or from a signal handler."""
        self.stop_requested = True
        with suppress(RuntimeError):  # the loop is closed
            self.loop.call_soon_threadsafe(self.stop)

    def is_ending(self) -> bool:
        """Returns whether the reader has stopped or is about to, so that no handler may begin. Any thread may ask."""
        return self.stop_requested or self.stopped.done() or (self.awaited is not None and self.awaited.cancelled())

    def stop(self) -> None:
        if not self.stopped.done():
            with self.lock:
                self.stopped.set_result(None)
            self.changed.set()
            self.loop.call_later(GRACE, self._hurry)

    def _hurry(self) -> None:
        """Cancels the async handlers. The connection keeps the messages of the others until they have returned."""
        self.cancel(item for item in self.running if not item.cancelled)
        if self.running:
            self.loop.call_later(1, self._hurry)
        elif self.listening:
            self.loop.call_later(5, self.listening.cancel)  # time for the last acks and commits

    def fail(self, error: BaseException) -> None:
        self.failure = error if self.failure is None else self.failure
        self.stop()

    async def _read(self) -> None:
        pause, token_by = pauses(), math.inf
        while not self.stopped.done():
            began = self.loop.time()
            try:
                await self._connect()
            except Error as error:
                if error.code == "consumer_disconnected":  # a hung handler may keep the error from reaching the caller
                    text = "%s: disconnected by an operator; stopping once the running handlers have returned"
                    log.warning(text, self.name())
                if await self.is_final(error):
                    raise
                if self.connected or not error.__cause__ or not lacks_secret(error.__cause__):
                    token_by = math.inf
                elif (token_by := min(token_by, self.loop.time() + TOKEN_WITHIN)) <= self.loop.time():
                    self.fail(error.__cause__)
                self.lose(error)
                if self.loop.time() - began > HANDSHAKE or (error.code == "point_moved" and self.connected):
                    pause = pauses()  # the connection was stable, or has ended without an outage
                if not self.stopped.done():
                    wait = min(max(next(pause), error.retry_after), token_by - self.loop.time())
                    log.warning("%s: %s; connecting again in %.2f s", self.name(), error, wait)
                    await asyncio.wait({self.stopped}, timeout=wait)
                    await self.await_room()
        if self.running:
            await asyncio.wait(self.running.values())
        if self.failure is not None:
            raise self.failure

    def name(self) -> str:
        return self.path.format_map(self.parameters).removeprefix("/v1/")

    async def _connect(self) -> None:
        """Serves a connection until it is lost, or until everything is reported after the stop."""
        opening = asyncio.create_task(self._open())
        first: set[asyncio.Future[Any]] = {opening, self.stopped}
        try:
            await asyncio.wait(first, return_when=asyncio.FIRST_COMPLETED)
        finally:
            opening.cancel()  # a no-op if the connection attempt has finished
        if not opening.done():
            return
        socket, frame = opening.result()
        try:
            self.socket, self.connected, self.token_refused = socket, True, False
            self.begin(frame)
            self.log = frame["log"]
            await self._serve(socket)
        finally:
            self.socket = None
            await socket.close()

    async def _serve(self, socket: Socket) -> None:
        self.listening = asyncio.create_task(self._listen(socket))
        reporting = asyncio.create_task(self._report(socket))
        try:
            await asyncio.wait({self.listening, reporting}, return_when=asyncio.FIRST_COMPLETED)
            if self.listening.done() and not self.listening.cancelled():
                self.listening.result()
            if reporting.done():
                reporting.result()
        finally:
            self.listening.cancel()
            reporting.cancel()
            await asyncio.gather(self.listening, reporting, return_exceptions=True)

    async def _open(self) -> tuple[Socket, Any]:
        try:
            async with asyncio.timeout(HANDSHAKE):
                socket = await self.client._open(self.path, self.parameters)
                try:
                    return socket, await socket.receive(self.listed)
                except BaseException:
                    await socket.close()
                    raise
        except Exception as error:
            if is_from_token(error):
                raise unreachable(f"the token function failed: {type(error).__name__}: {reason(error)}") from error
            if isinstance(error, TimeoutError):
                raise connection_lost(error) from error
            raise

    async def _listen(self, socket: Socket) -> None:
        while True:
            self.hear(await socket.receive(self.listed))

    async def _report(self, socket: Socket) -> None:
        while True:
            self.changed.clear()
            if await self.report(socket):
                continue
            if self.stopped.done() and not self.running:
                return
            await self.changed.wait()

    async def ask(self, socket: Socket, key: Any, frame: Mapping[str, Any]) -> Any:
        """Sends a frame, and returns the response frame."""
        response = self.loop.create_future()
        self.question = key, response
        await socket.send(frame)
        return await response

    def respond(self, key: Any, frame: Any) -> None:
        if self.question and self.question[0] == key and not self.question[1].done():
            self.question[1].set_result(frame)

    # Running handlers.

    def push(self, item: Item) -> None:
        """Adds a message. Call start after the last one."""
        if item.lane is None:
            self.ready.append(item)
        elif item.lane in self.behind:
            self.behind[item.lane].append(item)
        else:
            self.behind[item.lane] = deque()
            self.ready.append(item)

    def drop(self, match: Callable[[Item], bool] = lambda _: True) -> list[Item]:
        """Removes the messages that match and still wait for a handler."""
        dropped = []
        with self.lock:
            waiting = self.waiting()
            self.ready.clear()
            self.behind = {item.lane: deque() for item in self.running if item.lane is not None}
            for item in waiting:
                if match(item):
                    dropped.append(item)
                else:
                    self.push(item)
        return dropped

    def waiting(self) -> list[Item]:
        """Returns the messages that no handler has taken."""
        with self.lock:
            return [*self.ready, *itertools.chain.from_iterable(self.behind.values())]

    def free_lane(self, lane: str) -> None:
        """Lets the next message of a lane follow the one that has been handled."""
        if behind := self.behind[lane]:
            self.ready.append(behind.popleft())
        else:
            del self.behind[lane]

    def start(self) -> None:
        """Gives waiting messages to handlers that are free."""
        with self.lock:
            while self.ready and self.handlers < self.work.concurrency and not self.is_ending():
                if self.handlers and (self.alone or self.ready[0].alone):
                    return
                if self.ready[0].until <= time.time():
                    return
                batch = self._take()
                task = asyncio.create_task(self._handle_unless_ending(batch))
                task.add_done_callback(functools.partial(self._done, batch))
                self.running.update(dict.fromkeys(batch, task))
                self.handlers += 1
                self.alone = batch[0].alone

    def _take(self) -> list[Item]:
        """Returns the next batch. The messages of a lane are in order."""
        batch = [self.ready.popleft()]
        most = self.batch_limit(batch[0])
        while len(batch) < most:
            lane = batch[-1].lane
            source = (lane is not None and self.behind[lane]) or self.ready
            if not source or source[0].until <= time.time():
                break
            most = min(most, self.batch_limit(source[0]))
            if len(batch) >= most:
                break
            batch.append(source.popleft())
        return batch

    def cancel(self, items: Iterable[Item], threads: bool = False) -> None:
        """Cancels async handlers. With threads, it gives up waiting for the plain ones, which go on."""
        tasks = {self.running[item] for item in items if threads or not item.in_thread}
        for item, task in self.running.items():
            item.cancelled |= task in tasks  # the other messages of a batch are not to blame either
        for task in tasks:
            task.cancel()

    async def _handle_unless_ending(self, batch: list[Item]) -> BaseException | None:
        """Other tasks run between start and the first step of this one, and may have ended the reader.

        But a run may have handled later messages by now, which could not be committed without this one.
        """
        if self.has_runs or not self.is_ending():
            return await self.handle(batch)
        for item in batch:
            item.cancelled = True
        return asyncio.CancelledError()

    async def handle(self, batch: list[Item]) -> BaseException | None:
        """Calls the handler, and returns what it raises."""
        return await self.invoke(batch, self.call_plain)

    async def invoke(self, batch: list[Item], call_plain: Callable[[list[Item]], Outcome]) -> BaseException | None:
        """Awaits an async handler, or has a thread call a plain one through call_plain."""
        if batch[0].undecodable and not self.decode:
            return batch[0].undecodable
        try:
            if self.threads:
                result, error = await self._in_thread(self.threads, batch, call_plain)
                if error is not None:
                    return stop_or(error)
            with self._handling(batch[0].message):
                if not self.threads:
                    result = self._call(batch)
                if inspect.isawaitable(result):
                    await result
        except BaseException as error:
            await renew_after(error)
            return stop_or(error)
        return None

    def _handling(self, message: Message) -> Handling:
        cause = message.id if self.client._auto_cause and not self.work.max_batch else None
        return Handling(self.client, cause, message.log)

    def _call(self, batch: list[Item]) -> object:
        messages = self.decoded(batch, self.decode) if self.decode else [item.message for item in batch]
        return self.work.handle(messages if self.work.max_batch else messages[0]) if messages else None

    def call_plain(self, batch: list[Item]) -> Outcome:
        """Calls a plain handler on the present thread."""
        try:
            renew()
            try:
                with self._handling(batch[0].message):
                    return self._call(batch), None
            finally:
                renew()
        except BaseException as error:  # return the exception, since a future cannot raise StopIteration
            return None, error

    async def _in_thread(self, threads: Threads, batch: list[Item], call: Callable[[list[Item]], Outcome]) -> Outcome:
        for item in batch:
            item.in_thread = True
        try:
            return await threads.run(functools.partial(call, batch))
        except RuntimeError as error:  # there is no thread, for which the messages are not to blame
            for item in batch:
                item.cancelled = True
            self.fail(error)
            raise
        finally:
            for item in batch:
                item.in_thread = False

    def _done(self, batch: list[Item], task: asyncio.Task[BaseException | None]) -> None:
        error = asyncio.CancelledError() if task.cancelled() else task.result()
        if isinstance(error, Stop):
            self.stop()
            error = None
        elif isinstance(error, (SystemExit, KeyboardInterrupt)):
            self.fail(error)
        self.finish(batch, error)
        self.handlers -= 1
        with self.lock:
            for item in batch:
                del self.running[item]
            for lane in dict.fromkeys(item.lane for item in batch if item.lane is not None):
                self.free_lane(lane)
        self.start()
        self.changed.set()


def stop_or(error: BaseException) -> BaseException:
    """Returns the Stop that an exception stands for, or else the exception."""
    found = decisive(error)
    return found if isinstance(found, Stop) else error
