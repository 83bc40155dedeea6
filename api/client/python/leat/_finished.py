from __future__ import annotations

from leat._message import Message


class Finished:
    """Remembers which messages of a single-active point the handlers have finished.

    After a lost connection, the broker sends everything since the stored commit again, and these need no handler.
    """

    def __init__(self) -> None:
        self.scope: tuple[int, int] | None = None
        self.lease: str | None = None
        self.start = 0
        """the offset of the first message under the lease"""
        self.end = 0
        """the offset after the last received message"""
        self.unfinished: set[int] = set()
        """the exceptions before the end: at most a window"""

    def receive(self, message: Message) -> None:
        offset, lease = message.offset, message.fields["lease"]
        # A point that goes back within a generation has lost commits, as in a restore.
        if scope_of(message) != self.scope or offset < self.start:
            self.scope, self.lease, self.end, self.unfinished = scope_of(message), None, 0, set()
        if lease != self.lease:
            self.lease, self.start = lease, offset
            self.unfinished = {other for other in self.unfinished if other >= offset}
        if offset >= self.end:
            self.unfinished.add(offset)
            self.end = offset + 1

    def add(self, message: Message) -> None:
        if scope_of(message) == self.scope:
            self.unfinished.discard(message.offset)

    def __contains__(self, message: Message) -> bool:
        return message.offset < self.end and message.offset not in self.unfinished and scope_of(message) == self.scope


def scope_of(message: Message) -> tuple[int, int]:
    return message.epoch, message.generation
