"""The number of messages that a projector's transaction may take."""

from __future__ import annotations

SUCCESSES_PER_DOUBLING = 10


class BatchLimit:
    """Shrinks whenever connections break repeatedly during the handler's work, and grows back afterwards.

    PostgreSQL ends the session of a transaction that outlasts a time limit, and drivers often report only a broken
    connection.
    """

    def __init__(self, most: int) -> None:
        self.most = most
        self.size = most
        self.losses = 0
        """transactions that have lost their connection since the last success"""
        self.successes = 0
        """transactions that have succeeded since the last loss or doubling"""

    def shrink(self, handled: int) -> bool:
        """Records a lost connection, after the handler has had so many messages.

        Returns False if that is more likely an outage: the first loss, at the full size or with one message.
        """
        self.successes = 0
        self.losses += 1
        if self.losses == 1 and (self.size == self.most or handled == 1):
            return False
        self.size = max(handled // 2, 1)
        return True

    def grow(self) -> None:
        """Records a committed transaction."""
        self.losses = 0
        self.successes += 1
        if self.successes == SUCCESSES_PER_DOUBLING:
            self.successes = 0
            self.size = min(2 * self.size, self.most)
