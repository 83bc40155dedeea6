from __future__ import annotations

import asyncio
import concurrent.futures
import functools
import os
import ssl
import threading
import weakref
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Concatenate, ParamSpec, Self, TypeVar, Unpack

from leat._client import AsyncClient
from leat._reader import stop_at_sigterm
from leat._tx import TxOptions, cancel_statement, execute, publish_statement
from leat._values import Key

P = ParamSpec("P")
R = TypeVar("R")

CALL = "leat call"
"""the name of a task that a thread is waiting for"""
BLOCKS_ITSELF = "an async handler would block its own client: make it a plain one, or use AsyncClient"


def waiting(
    method: Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, R]], reads: bool = False
) -> Callable[Concatenate[Client, P], R]:
    """Wraps a method of AsyncClient as a blocking method."""

    @functools.wraps(method)
    def wait(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> R:
        if reads:
            stop_at_sigterm()  # only the main thread can install signal handlers
        return self._run(lambda client: method(client, *args, **kwargs))

    return wait


class Client:
    """Calls a broker without asyncio. Threads may share it: what they publish at the same time shares a request.

    It has the methods of AsyncClient, and does the work in a thread of its own.
    """

    def __init__(
        self,
        url: str,
        *,
        token: str | Callable[[], str] | None = None,
        name: str | None = None,
        ssl: ssl.SSLContext | None = None,
        auto_cause: bool = True,
    ) -> None:
        """See AsyncClient."""
        self._make = functools.partial(AsyncClient, url, token=token, name=name, ssl=ssl, auto_cause=auto_cause)
        self._make()  # raises if the URL is wrong
        self._lock = threading.Lock()
        self._closing = threading.Lock()
        self._process = 0
        self._end: Callable[[], object] = lambda: None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stops consume and subscribe in other threads, waits for pending publishes, and disconnects."""
        with self._closing:
            with self._lock:
                self._process, finish = 0, self._end
            finish()  # outside _lock, because it waits for handlers, which may call this client and so reconnect

    def publish_tx(self, tx: Any, channel: str, payload: Any, **options: Unpack[TxOptions]) -> int:
        """See AsyncClient.publish_tx."""
        # Run in the calling thread: it owns the connection, and a lock wait must not block the
        # client's event loop.
        return execute(tx, publish_statement(self._make(), channel, payload, **options))

    def cancel_tx(self, tx: Any, queue: str, key: Key) -> int:
        """See AsyncClient.cancel_tx."""
        return execute(tx, cancel_statement(queue, key))

    declare = waiting(AsyncClient.declare)
    publish = waiting(AsyncClient.publish)
    replace = waiting(AsyncClient.replace)
    cancel = waiting(AsyncClient.cancel)
    dead_letters = waiting(AsyncClient.dead_letters)
    recover = waiting(AsyncClient.recover)
    purge_dead_letters = waiting(AsyncClient.purge_dead_letters)
    consume = waiting(AsyncClient.consume, reads=True)
    subscribe = waiting(AsyncClient.subscribe, reads=True)
    consume_batches = waiting(AsyncClient.consume_batches, reads=True)
    subscribe_batches = waiting(AsyncClient.subscribe_batches, reads=True)
    project = waiting(AsyncClient.project, reads=True)
    commit = waiting(AsyncClient.commit)
    request = waiting(AsyncClient.request)
    reply = waiting(AsyncClient.reply)
    flow = waiting(AsyncClient.flow)
    wait_for_flow = waiting(AsyncClient.wait_for_flow)
    load = waiting(AsyncClient.load)
    append = waiting(AsyncClient.append)
    update = waiting(AsyncClient.update)
    transact = waiting(AsyncClient.transact)
    wait_for_point = waiting(AsyncClient.wait_for_point)
    report_failure = waiting(AsyncClient.report_failure)
    fail_point = waiting(AsyncClient.fail_point)
    call = waiting(AsyncClient.call)

    def _start(self) -> None:
        """Starts the thread, at the first call and after a fork. The caller holds _lock."""
        if self._process != os.getpid():
            self._process = os.getpid()
            self._client = self._make()
            self._loop = asyncio.new_event_loop()
            thread = self._thread = threading.Thread(target=self._loop.run_forever, name="leat", daemon=True)
            thread.start()
            self._end = weakref.finalize(self, end, self._client, self._loop, thread, self._process)

    def _run(self, call: Callable[[AsyncClient], Coroutine[Any, Any, R]]) -> R:
        result: concurrent.futures.Future[R] = concurrent.futures.Future()

        async def work(client: AsyncClient) -> None:
            if task := asyncio.current_task():
                task.set_name(CALL)
            try:
                result.set_result(await call(client))
            except BaseException as error:  # catch SystemExit too, which would stop the event loop
                result.set_exception(error)

        with self._lock:  # otherwise close could stop the event loop before it has got this call
            self._start()
            if threading.current_thread() is self._thread:
                raise RuntimeError(BLOCKS_ITSELF)
            task = asyncio.run_coroutine_threadsafe(work(self._client), self._loop)
        try:
            # Wake up periodically: only the main thread runs signal handlers, and a signal
            # delivered to another thread does not wake it.
            while not result.done():
                with suppress(TimeoutError):
                    result.exception(timeout=0.5)
            return result.result()
        except BaseException:
            if not result.done():  # the wait was interrupted, as by Ctrl-C
                task.cancel()
                concurrent.futures.wait([result])
            raise


def end(client: AsyncClient, loop: asyncio.AbstractEventLoop, thread: threading.Thread, process: int) -> None:
    """Ends the thread of a client, if it is of this process."""
    if process != os.getpid():
        return

    async def close() -> None:
        await client.close()
        # Wait for unfinished calls, such as a projector that is closing its database connection
        # after its subscription has ended. If the event loop stopped first, the calling thread
        # would hang.
        if calls := [task for task in asyncio.all_tasks() if task.get_name() == CALL]:
            _, late = await asyncio.wait(calls, timeout=1)
            for task in late:
                task.cancel()
            await asyncio.wait(calls)
            await client.close()
        loop.stop()

    asyncio.run_coroutine_threadsafe(close(), loop)
    if threading.current_thread() is not thread:
        thread.join()
        loop.close()
