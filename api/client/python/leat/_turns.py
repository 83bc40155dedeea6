"""The updates of one key take turns within a client. Only one could win, and the others would load and decide in vain."""

from __future__ import annotations

import time
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from leat._transport import Transport

PATIENCE = 1.0
"""for how many seconds one turn may hold up the others. Its decision may be waiting for one of them, so the turn then
passes to the next, which the version check keeps safe. If all went on at once, a busy key's line would never form again"""


class Line:
    """The updates of one key, in order. The first has the turn."""

    def __init__(self) -> None:
        self.places: deque[Any] = deque()
        """an event for each. Each operation on it is atomic, so a signal handler may update too"""
        self.turn_began = time.monotonic()

    def first(self) -> Any:
        with suppress(IndexError):
            return self.places[0]

    def join(self, place: Any) -> None:
        if not self.places:
            self.turn_began = time.monotonic()
        self.places.append(place)

    def remove(self, place: Any) -> None:
        place.set()
        if self.first() is place:
            self.turn_began = time.monotonic()
        with suppress(ValueError):  # it has lost its turn already
            self.places.remove(place)
        if first := self.first():
            first.set()


class Turn:
    """The place of one update in its key's line."""

    def __init__(self, client: Transport, line: Line) -> None:
        self.client, self.line = client, line
        self.place: Any = None

    async def wait(self) -> None:
        """Returns when the update has the turn. One that has lost its turn goes to the end of the line."""
        line = self.line
        if self.place and line.first() is self.place:
            return
        self.place = self.client._new_event()
        line.join(self.place)
        while (first := line.first()) is not self.place and not self.place.is_set():
            if (left := line.turn_began + PATIENCE - time.monotonic()) > 0:
                await self.client._wait(self.place, left)
            else:
                line.remove(first)

    def close(self) -> None:
        if self.place:
            self.line.remove(self.place)
