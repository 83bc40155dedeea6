"""The updates of one key take turns within a client. Only one could win, and the others would load and decide in vain."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from leat._transport import Transport

PATIENCE = 1.0
"""for how many seconds one turn may hold up the others. Its decision may be waiting for one of them, so they then go on
without a turn, which the version check keeps safe"""


class Line:
    """The updates of one key, in order. The first has the turn."""

    def __init__(self) -> None:
        self.callers: deque[Any] = deque()
        """an event for each. Each operation on it is atomic, so a signal handler may update too"""
        self.turn_began = time.monotonic()

    @contextmanager
    def joined(self, client: Transport) -> Iterator[Callable[[], Awaitable[None]]]:
        """Holds a place in the line, and yields the function that waits for its turn."""
        mine = client._new_event()
        if not self.callers:
            self.turn_began = time.monotonic()
        self.callers.append(mine)
        try:
            yield partial(self._await_turn, client, mine)
        finally:
            if self.callers[0] is mine:
                self.turn_began = time.monotonic()
            self.callers.remove(mine)
            with suppress(IndexError):
                self.callers[0].set()

    async def _await_turn(self, client: Transport, mine: Any) -> None:
        while self.callers[0] is not mine and (left := self.turn_began + PATIENCE - time.monotonic()) > 0:
            await client._wait(mine, left)
