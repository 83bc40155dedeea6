"""Runs the calls of AsyncClient on the caller's thread. Here they never suspend, so they need no event loop."""

from __future__ import annotations

import asyncio
import inspect
import math
import threading
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, TypeVar

from leat._client import AsyncClient
from leat._errors import Error, Expired
from leat._http import Request, Response, connection_lost
from leat._loop import LINGER, LoopThread
from leat._pool import Pool
from leat._publisher import Publication, Publisher
from leat._transport import import_late, is_from_token
from leat.types import Published

if TYPE_CHECKING:
    from leat._cookies import Cookies
    from leat._sessions import Socket

T = TypeVar("T")

deadline: ContextVar[float] = ContextVar("leat.deadline", default=math.inf)


def at_most(seconds: float) -> float:
    """Shortens a wait to the deadline of the call. Raises Expired if that has passed."""
    if (left := deadline.get() - time.monotonic()) <= 0:
        raise Expired
    return min(seconds, left)


@contextmanager
def released(lock: threading.RLock) -> Iterator[None]:
    """Releases a lock for a while, if this thread holds it."""
    with ExitStack() as afterwards:
        with suppress(RuntimeError):
            lock.release()
            afterwards.callback(lock.acquire)
        yield


class BlockingClient(AsyncClient):
    """What a Client has in one process, until it is closed. Threads may share it."""

    def __init__(self, url: str, **options: Any) -> None:
        super().__init__(url, **options)
        self.url, self.options = url, options
        self.pool = Pool(self._route)
        self.cookies: Cookies | None = None
        """from the first response that sets one"""
        self.callers: list[int] = []
        """the thread of each running call"""
        self.closed = threading.Event()
        self.loop: LoopThread | None = None
        # The locks are reentrant, because a signal handler may call the client.
        self.loop_lock, self.token_lock, self.publish_lock, self.close_lock = (threading.RLock() for _ in range(4))
        self.shared: dict[tuple[str, bool] | Publication, SharedPublisher] = {}
        """by channel and whether the callers have deadlines, or by the publication of a caller who sends alone"""

    def in_loop(self, call: Callable[[AsyncClient], Awaitable[T]]) -> T:
        """Makes a call that needs an event loop, and waits for it."""
        with self.loop_lock:  # otherwise close_loop could stop the loop before it has got this call
            self.loop = self.loop or LoopThread(LoopClient(self))
            wait = self.loop.submit(call)
        if self.closed.is_set():  # the close has missed this loop, and no later one would find it
            self.close_loop()
        return wait()

    def close_loop(self) -> None:
        with self.loop_lock:
            loop, self.loop = self.loop, None
        if loop:
            # It waits for handlers, which may call this client. A signal may have interrupted the token function.
            with released(self.token_lock):
                loop.close()

    def disconnect(self) -> None:
        """Waits for pending publishes, and briefly for other calls. Then it ends them."""
        if threading.get_ident() in self.callers:  # a signal handler cannot wait for the call that it has interrupted
            threading.Thread(target=self.disconnect, name="leat", daemon=True).start()
            return
        until = time.monotonic() + LINGER
        while self.shared or (self.callers and time.monotonic() < until):
            time.sleep(0.005)
        self.closed.set()
        self.pool.close()
        self.close_loop()

    async def _exchange(self, request: Request, fresh: bool = False) -> Response:
        if self.closed.is_set():
            raise asyncio.CancelledError
        if self.cookies and (cookie := self.cookies.header(request.url)):
            request = request._replace(headers={**request.headers, "Cookie": cookie})
        try:
            limited = request._replace(silence=at_most(request.silence), deadline=deadline.get())
            response = self.pool.exchange(limited, fresh)
        except Error as error:
            if time.monotonic() >= deadline.get():
                raise Expired(error.uncertain) from error
            raise
        if "Set-Cookie" in response.headers:
            import_late("leat._cookies")
            from leat._cookies import Cookies

            self.cookies = self.cookies or Cookies()
            self.cookies.store(request.url, response)
        return response

    async def _sleep(self, seconds: float) -> None:
        if self.closed.wait(at_most(seconds)):
            raise asyncio.CancelledError

    def _new_event(self) -> Any:
        return threading.Event()

    async def _wait(self, event: Any, seconds: float) -> None:
        event.wait(at_most(seconds))

    async def _until(self, end: float, call: Callable[[], Awaitable[T]]) -> T:
        before = deadline.set(end)
        try:
            return await call()
        finally:
            deadline.reset(before)

    async def _decide(self, decide: Callable[[], Any]) -> Any:
        if asyncio._get_running_loop():  # as in a notebook, where Django and asyncio.run refuse to work
            return self.in_loop(lambda client: client._decide(decide))
        decided = decide()
        return self.in_loop(lambda _: decided) if inspect.isawaitable(decided) else decided

    async def _ask_token(self, token: Callable[[], str]) -> str:
        return self.ask_token(token)

    def ask_token(self, token: Callable[[], str]) -> str:
        with self.token_lock:  # so that a function which renews its token need not be thread-safe
            return token()

    async def _publish(self, channel: str, publication: Publication) -> Published:
        # Others must not depend on the main thread, where a signal handler may raise, or wait for them. A nested call,
        # as from a log handler, must not wait for the one that it has interrupted.
        me = threading.get_ident()
        alone = me == threading.main_thread().ident or self.callers.count(me) > 1
        # A caller with a deadline must not wait behind the long backoff or the silent request of one without.
        limited = deadline.get() < math.inf
        key, lock = (publication, threading.RLock()) if alone else ((channel, limited), self.publish_lock)
        publisher = None
        try:
            with lock:
                publisher = self.shared[key] = self.shared.get(key) or SharedPublisher(self, channel, lock)
                publisher.enqueue(publication)
            while batch := publisher.await_turn(publication):
                await publisher.send(batch)
        finally:
            with lock:
                if publisher and publisher.leave(publication):
                    self.shared.pop(key, None)
        return publication.result()


class LoopClient(AsyncClient):
    """The part of a Client that runs in its event loop."""

    def __init__(self, owner: BlockingClient) -> None:
        super().__init__(owner.url, **owner.options)
        self.owner = owner
        self._sessions  # noqa: B018  imports aiohttp now, and not while the loop has other work

    async def _ask_token(self, token: Callable[[], str]) -> str:
        return await asyncio.to_thread(self.owner.ask_token, token)

    async def _open(self, path: str, parameters: Mapping[str, Any]) -> Socket:
        if self.owner.cookies:
            url = self._address(path, parameters)
            self._sessions.add_cookies(url, self.owner.cookies.header(url))
        return await super()._open(path, parameters)


class SharedPublisher(Publisher):
    """One of the waiting callers sends the messages of all. When it has its result, the next one takes over."""

    def __init__(self, client: BlockingClient, channel: str, lock: threading.RLock) -> None:
        super().__init__(client, channel)
        self.changed = threading.Condition(lock)
        self.pending: dict[Publication, float] = {}
        """those whose callers have not left, in order, with their deadlines"""
        self.sender: Publication | None = None
        """that of the caller who has the turn. Only this caller uses the backoff and the paused keys meanwhile"""
        self.resume_at = 0.0

    def enqueue(self, publication: Publication) -> None:
        self.pending[publication] = deadline.get()
        super().enqueue(publication)
        if self.sender is None and not self._waits_longest(publication):
            self.changed.notify_all()  # the caller who has to send it may be waiting out the backoff of another key

    def await_turn(self, mine: Publication) -> list[Publication]:
        """Returns a batch that the caller has to send, or nothing when it has its result."""
        with self.changed:
            while not mine.is_done():
                pause = self.resume_at - time.monotonic()
                if self.sender is None and self._waits_longest(mine):
                    self.sender = mine
                    if self.paused and pause <= 0:
                        self._resume()
                    if batch := self._take():
                        return batch
                    self.sender = None
                self.changed.wait(at_most(pause if self.paused and pause > 0 else 1))
        return []

    def _waits_longest(self, mine: Publication) -> bool:
        """Only the caller with the latest deadline may send, because its deadline ends the request of all."""
        my_end = self.pending[mine]
        if my_end == math.inf:
            return True
        return all(end <= my_end or other.is_done() for other, end in reversed(self.pending.items()))

    async def send(self, batch: list[Publication]) -> None:
        await self._deliver(batch)
        with self.changed:
            self.sender = None
            self.changed.notify_all()

    def leave(self, mine: Publication) -> bool:
        """Returns whether the caller was the last one. It holds the lock."""
        mine.abandoned = True
        self.pending.pop(mine, None)
        if self.sender is mine:  # an exception has ended its turn, so the next caller starts over
            self.waiting, self.postponed, self.paused, self.sender = deque(self.pending), [], set(), None
            self.changed.notify_all()
        elif self.sender is None and mine.outcome is None:  # the others may have left the turn to this caller
            self.changed.notify_all()
        return not self.pending

    def _begin_attempt(self, batch: list[Publication]) -> list[Publication]:
        with self.changed:  # a caller who leaves must either see this attempt, or be left out of it
            return super()._begin_attempt(batch)

    async def _post(self, batch: list[Publication]) -> list[Published | Error]:
        try:
            return await super()._post(batch)
        except BaseException as error:
            # A timeout, or the kill of a greenlet, concerns only the sender. For the others, the response is lost.
            if is_from_token(error) or (isinstance(error, Expired) and not error.uncertain):
                for publication in batch:
                    publication.end_attempt()
            elif not isinstance(error, Error):
                for publication in batch:
                    self._settle(publication, connection_lost(error))
            raise

    def _wake_in(self, pause: float) -> None:
        self.resume_at = time.monotonic() + pause
