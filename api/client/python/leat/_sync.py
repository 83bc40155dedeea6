from __future__ import annotations

import functools
import math
import os
import ssl
import threading
import weakref
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, Self, TypeVar, Unpack

from leat._client import AsyncClient
from leat._http import Route
from leat._signals import omit_traceback, stopping_at_sigterm
from leat._transaction import to_its_end
from leat._tx import TxOptions, cancel_statement, execute, publish_statement
from leat._values import Key

if TYPE_CHECKING:
    from leat._blocking import BlockingClient

P = ParamSpec("P")
R = TypeVar("R")

BLOCKS_ITSELF = "an async handler would block its own client: make it a plain one, or use AsyncClient"


def blocking(
    method: Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, R]],
) -> Callable[Concatenate[Client, P], R]:
    """Wraps a method of AsyncClient as one that makes its requests on the caller's thread."""

    @functools.wraps(method)
    def call(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> R:
        client, me = self._usable(), threading.get_ident()
        client.callers.append(me)
        try:
            if client is not self._current():  # a close has missed this call
                return call(self, *args, **kwargs)
            # A nested call, as from decide or a signal handler, does not inherit the deadline of the outer one.
            return to_its_end(lambda: client._until(math.inf, lambda: method(client, *args, **kwargs)))
        finally:
            client.callers.remove(me)

    return call


def reading(
    method: Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, R]],
) -> Callable[Concatenate[Client, P], R]:
    """Wraps a method of AsyncClient as one that runs in the client's event loop, while the caller waits."""

    @functools.wraps(method)
    def call(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> R:
        try:
            with stopping_at_sigterm():
                return self._usable().in_loop(lambda client: method(client, *args, **kwargs))
        except KeyboardInterrupt as interrupt:
            omit_traceback(interrupt)
            raise

    return call


class Client:
    """Calls a broker without asyncio. It has the methods of AsyncClient.

    Create one for the whole program: threads, greenlets and forked children may share it. Requests run on the
    caller's thread.
    """

    def __init__(
        self,
        url: str,
        *,
        token: str | Callable[[], str] | None = None,
        name: str | None = None,
        ssl: ssl.SSLContext | None = None,
        auto_cause: bool = True,
        trust_env: bool = False,
    ) -> None:
        """See AsyncClient."""
        from leat._blocking import BlockingClient  # with http.client, which AsyncClient does not need

        Route(url, ssl, trust_env)  # raises if the URL is wrong
        self._make = functools.partial(
            BlockingClient, url, token=token, name=name, ssl=ssl, auto_cause=auto_cause, trust_env=trust_env
        )
        self._by_process: dict[int, BlockingClient] = {}
        """a forked child must touch neither the connections nor the locks of its parent"""
        weakref.finalize(self, close, self._by_process)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stops consume and subscribe in other threads, waits for pending publishes, and disconnects.

        Other calls have a second to finish. Then they fail with connection_lost, or with asyncio.CancelledError if they
        would retry. A later call connects again.
        """
        close(self._by_process)

    def publish_tx(self, tx: Any, channel: str, payload: Any, **options: Unpack[TxOptions]) -> int:
        """See AsyncClient.publish_tx."""
        return execute(tx, publish_statement(self._current(), channel, payload, **options))

    def cancel_tx(self, tx: Any, queue: str, key: Key) -> int:
        """See AsyncClient.cancel_tx."""
        return execute(tx, cancel_statement(queue, key))

    declare = blocking(AsyncClient.declare)
    publish = blocking(AsyncClient.publish)
    replace = blocking(AsyncClient.replace)
    cancel = blocking(AsyncClient.cancel)
    dead_letters = blocking(AsyncClient.dead_letters)
    recover = blocking(AsyncClient.recover)
    purge_dead_letters = blocking(AsyncClient.purge_dead_letters)
    consume = reading(AsyncClient.consume)
    subscribe = reading(AsyncClient.subscribe)
    consume_batches = reading(AsyncClient.consume_batches)
    subscribe_batches = reading(AsyncClient.subscribe_batches)
    project = reading(AsyncClient.project)
    project_batches = reading(AsyncClient.project_batches)
    rebuild_keys = reading(AsyncClient.rebuild_keys)
    rebuild_keys_batches = reading(AsyncClient.rebuild_keys_batches)
    commit = blocking(AsyncClient.commit)
    request = blocking(AsyncClient.request)
    reply = blocking(AsyncClient.reply)
    flow = blocking(AsyncClient.flow)
    wait_for_flow = blocking(AsyncClient.wait_for_flow)
    load = blocking(AsyncClient.load)
    append = blocking(AsyncClient.append)
    update = blocking(AsyncClient.update)
    transact = blocking(AsyncClient.transact)
    wait_for_point = blocking(AsyncClient.wait_for_point)
    report_failure = blocking(AsyncClient.report_failure)
    fail_point = blocking(AsyncClient.fail_point)
    call = blocking(AsyncClient.call)

    def _current(self) -> BlockingClient:
        # Go by the process ID, because hosts such as uWSGI fork without telling Python.
        process = os.getpid()
        return self._by_process.get(process) or self._by_process.setdefault(process, self._make())

    def _usable(self) -> BlockingClient:
        client = self._current()
        if (loop := client.loop) and loop.is_current():
            raise RuntimeError(BLOCKS_ITSELF)
        return client


def close(by_process: dict[int, BlockingClient]) -> None:
    process = os.getpid()
    if client := by_process.get(process):
        with client.close_lock:
            client.close_loop()  # first, because the running handlers may still make requests
            if by_process.get(process) is client:
                del by_process[process]
            client.disconnect()
