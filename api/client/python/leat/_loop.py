"""The event loop in which a Client keeps its consumers and subscriptions."""

from __future__ import annotations

import asyncio
import os
import selectors
import socket
import sys
import threading
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from leat._client import AsyncClient
from leat._signals import readers
from leat._threads import Threads, call_now, original_starter, start_real_thread

T = TypeVar("T")

LINGER = 1.0
"""how long a close lets unfinished calls go on, in seconds"""


class Relay:
    """Lets a real thread run functions in a greenlet of the application. gevent's locks belong to one thread."""

    def __init__(self) -> None:
        self.calls: deque[Callable[[], object]] = deque()
        self.reader, self.writer = socket.socketpair()
        self.reader.settimeout(None)
        self.writer.setblocking(False)
        self.process, self.closed = os.getpid(), False
        threading.Thread(target=self._serve, name="leat relay", daemon=True).start()

    def __call__(self, call: Callable[[], object]) -> None:
        self.calls.append(call)
        with suppress(OSError):  # a full buffer wakes the reader too
            self.writer.send(b"\0")

    def _serve(self) -> None:
        with self.reader, self.writer:
            # Greenlets go on in a forked child, where this one must not take what was meant for the parent.
            while not self.closed and self.reader.recv(1, socket.MSG_PEEK) and self.process == os.getpid():
                self.reader.recv(4096)
                while self.calls:
                    self.calls.popleft()()


class Latch:
    """Lets one thread wait for another. Unlike an Event, it holds no lock while a signal handler runs."""

    def __init__(self) -> None:
        self.lock, self.is_open = threading.Lock(), False
        self.lock.acquire()

    def open(self) -> None:
        self.is_open = True
        self.lock.release()

    def wait(self) -> None:
        # Wake up periodically: only the main thread runs signal handlers, and a signal
        # delivered to another thread does not wake it.
        while not self.is_open:
            self.lock.acquire(timeout=0.5)


if sys.platform == "win32":
    BaseLoop = asyncio.ProactorEventLoop
else:
    BaseLoop = asyncio.SelectorEventLoop


class Loop(BaseLoop):
    """An event loop that works after a fork, after the end of the main thread, and beside greenlets."""

    def __init__(self, relay: Callable[[Callable[[], object]], None]) -> None:
        # A forked child would share an epoll set with its parent, and remove the parent's sockets from it.
        super().__init__(selectors.PollSelector() if hasattr(selectors, "PollSelector") else None)
        self.relay = relay
        self.threads: Threads | None = None

    def run_in_executor(self, executor: Any, func: Callable[..., T], *args: Any) -> Any:  # type: ignore[override]
        if executor is not None:
            return super().run_in_executor(executor, func, *args)
        self.threads = self.threads or Threads(32)
        return self.threads.run(partial(func, *args))

    def close(self) -> None:
        if self.threads:
            self.threads.close()
        super().close()


class LoopThread:
    """Runs the calls of an AsyncClient in a thread of its own, while their callers wait."""

    loop: Loop

    def __init__(self, client: AsyncClient) -> None:
        self.client = client
        self.calls: set[asyncio.Task[Any]] = set()
        self.ended, started, failures = Latch(), Latch(), list[Exception]()
        # Under gevent the loop needs a real thread. In a greenlet, Django would take all others for async code.
        relay = Relay() if original_starter() else None
        self.relay: Callable[[Callable[[], object]], None] = relay or call_now

        def run() -> None:
            try:
                self.loop = Loop(self.relay)
            except Exception as error:  # such as too many open files
                failures.append(error)
            self.relay(started.open)
            if not failures:
                self.loop.run_forever()
                self.loop.close()
            self.relay(self.ended.open)
            if relay:
                relay(partial(setattr, relay, "closed", True))

        if relay:
            start_real_thread(run)
        else:
            threading.Thread(target=run, name="leat", daemon=True).start()
        started.wait()
        if failures:
            raise failures[0]

    def is_current(self) -> bool:
        return asyncio._get_running_loop() is self.loop

    def submit(self, call: Callable[[AsyncClient], Awaitable[T]]) -> Callable[[], T]:
        """Starts a call, and returns the function that waits for its result."""
        done, tasks = Latch(), list[asyncio.Task[tuple[Any, BaseException | None]]]()

        async def work() -> tuple[Any, BaseException | None]:
            try:
                return await call(self.client), None
            except BaseException as error:  # catch SystemExit too, which would stop the event loop
                return None, error

        def begin() -> None:
            tasks.append(task := self.loop.create_task(work()))
            self.calls.add(task)
            task.add_done_callback(self.calls.discard)
            task.add_done_callback(lambda _: self.relay(done.open))

        def wait() -> T:
            try:
                done.wait()
            except BaseException:  # the wait was interrupted, as by Ctrl-C
                with suppress(RuntimeError):  # the loop is closed
                    self.loop.call_soon_threadsafe(lambda: tasks[0].cancel())
                done.wait()
                raise
            result: T
            result, error = tasks[0].result()
            if error is not None:
                raise error
            return result

        self.loop.call_soon_threadsafe(begin)
        return wait

    def close(self) -> None:
        """Ends the calls, and the thread. No call may be submitted afterwards."""
        for reader in readers.copy():
            if reader.client is self.client:
                reader.request_stop()
        self.loop.call_soon_threadsafe(lambda: self.loop.create_task(self._close()))
        if not self.is_current():
            self.ended.wait()

    async def _close(self) -> None:
        try:
            await self.client.close()
            # Wait for unfinished calls, such as a projector that is closing its database connection
            # after its subscription has ended. If the event loop stopped first, their threads would hang.
            if calls := set(self.calls):
                for task in (await asyncio.wait(calls, timeout=LINGER))[1]:
                    task.cancel()
                await asyncio.wait(calls)
                await self.client.close()
        finally:
            self.loop.stop()
