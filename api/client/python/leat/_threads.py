"""Threads for the application's blocking code, also where the standard library's do not work."""

from __future__ import annotations

import _thread
import asyncio
import contextvars
import sys
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

T = TypeVar("T")

Job = tuple[Callable[[], Any], asyncio.Future[Any]]


class Threads:
    """Runs functions for the running event loop, in the order of the calls.

    A ThreadPoolExecutor refuses all work once the main thread has ended, although the program goes on.
    """

    def __init__(self, most: int, daemon: bool | None = None) -> None:
        """:param daemon: by default that of the loop's thread."""
        self.loop = asyncio.get_running_loop()
        self.relay: Callable[[Callable[[], object]], object] = getattr(self.loop, "relay", call_now)
        """under gevent, only the application's own thread may start and wake its greenlets"""
        self.most, self.daemon = most, daemon
        self.changed = threading.Condition()
        self.jobs: deque[Job] = deque()
        self.threads = self.unfinished = 0
        self.closed = False

    def run(self, call: Callable[[], T]) -> asyncio.Future[T]:
        """Calls a function in the present context. The future fails with a RuntimeError if no thread can be started."""
        future = self.loop.create_future()
        self.relay(partial(self._submit, (partial(contextvars.copy_context().run, call), future)))
        return future

    def close(self) -> None:
        """Lets the threads end after their jobs."""
        self.relay(self._close)

    def _close(self) -> None:
        with self.changed:
            self.closed = True
            self.changed.notify_all()

    def _submit(self, job: Job) -> None:
        with self.changed:
            self.jobs.append(job)
            self.unfinished += 1
            self.changed.notify()
            if self.threads >= min(self.unfinished, self.most):
                return
            self.threads += 1
        try:
            threading.Thread(target=self._serve, name="leat", daemon=self.daemon).start()
        except RuntimeError as error:
            with self.changed:
                self.threads -= 1
                if self.threads:
                    return  # the job waits for one of the others
                self.jobs.remove(job)
            self._finish(job[1], None, error)

    def _serve(self) -> None:
        while self._serve_one():
            pass

    def _serve_one(self) -> bool:
        with self.changed:
            while not self.jobs:
                # The program cannot exit beside an idle thread that is no daemon, and a new job starts a new one.
                exiting = not threading.current_thread().daemon and not threading.main_thread().is_alive()
                if self.closed or (not self.changed.wait(1) and exiting and not self.jobs):
                    self.threads -= 1
                    return False
            call, future = self.jobs.popleft()
        try:
            result = None if future.cancelled() else call()
        except BaseException as error:
            self._finish(future, None, error)
        else:
            self._finish(future, result, None)
        return True

    def _finish(self, future: asyncio.Future[Any], result: object, error: BaseException | None) -> None:
        with self.changed:
            self.unfinished -= 1
        with suppress(RuntimeError):  # the loop is closed
            self.loop.call_soon_threadsafe(resolve, future, result, error)


async def in_thread(call: Callable[[], T]) -> T:
    """Does the same as asyncio.to_thread, also after the main thread has ended."""
    try:
        future = asyncio.get_running_loop().run_in_executor(None, contextvars.copy_context().run, call)
    except RuntimeError:
        threads = Threads(1)
        future = threads.run(call)
        threads.close()
    return await future


def resolve(future: asyncio.Future[Any], result: object, error: BaseException | None) -> None:
    if future.cancelled():
        return
    if error is None:
        future.set_result(result)
    else:  # a future refuses StopIteration
        future.set_exception(RuntimeError(repr(error)) if isinstance(error, StopIteration) else error)


def call_now(call: Callable[[], object]) -> None:
    call()


def original_starter() -> Callable[..., object] | None:
    """Returns the real start_new_thread if gevent or eventlet has turned threads into greenlets."""
    start: Callable[..., object] | None = None
    if (monkey := sys.modules.get("gevent.monkey")) and monkey.is_module_patched("threading"):
        start = monkey.get_original("_thread", "start_new_thread")
    elif (patcher := sys.modules.get("eventlet.patcher")) and patcher.is_monkey_patched("thread"):
        start = patcher.original("_thread").start_new_thread
    return start


def start_real_thread(run: Callable[[], object]) -> None:
    """Runs a function in a daemon thread of the operating system."""
    (original_starter() or _thread.start_new_thread)(run, ())
